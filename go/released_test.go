package dengine_test

import (
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// Read before TestMain unsets the D_ENGINE_* variables, among them the one with which a release is recorded.
var originalEnvironment = os.Environ()

// Programs that were written for a release compile with this version: every exported declaration is there as it was.
func TestEverythingReleasedIsThere(t *testing.T) {
	var today []string
	for _, path := range []string{"d-engine.example/d-engine.git/go", "d-engine.example/d-engine.git/go/denginetest"} {
		compiled, err := exec.Command("go", "list", "-export", "-f", "{{.Export}}", path).Output()
		if err != nil {
			t.Fatal(err)
		}
		open := func(string) (io.ReadCloser, error) { return os.Open(strings.TrimSpace(string(compiled))) }
		found, err := importer.ForCompiler(token.NewFileSet(), "gc", open).Import(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range found.Scope().Names() {
			if object := found.Scope().Lookup(name); object.Exported() {
				today = append(today, declarations(object, found.Scope())...)
			}
		}
	}
	check := exec.Command("../tests/released/check", "go.txt")
	check.Env = originalEnvironment
	// The compiler names the results of a function that returns from a loop over an iterator.
	check.Stdin = strings.NewReader(regexp.MustCompile(`#rv\d+ `).ReplaceAllString(strings.Join(today, "\n"), ""))
	if said, err := check.CombinedOutput(); err != nil {
		t.Errorf("%s", said)
	}
}

// declarations describes something exported, with one line for each part that programs may use by itself.
func declarations(object types.Object, scope *types.Scope) []string {
	text := types.ObjectString(object, (*types.Package).Name)
	name, isType := object.(*types.TypeName)
	if !isType {
		if constant, isConstant := object.(*types.Const); isConstant {
			text += " = " + constant.Val().ExactString()
		}
		return []string{text}
	}
	// A number remains one. Anything else may get further fields and methods.
	path := name.Pkg().Name() + "." + name.Name()
	lines := []string{"type " + path}
	switch underlying := name.Type().Underlying().(type) {
	case *types.Basic:
		lines[0] = text
	case *types.Struct:
		for field := range underlying.Fields() {
			if field.Exported() {
				lines = append(lines, path+": "+types.ObjectString(field, (*types.Package).Name))
			}
		}
	}
	for _, receiver := range []types.Type{name.Type(), types.NewPointer(name.Type())} {
		for method := range types.NewMethodSet(receiver).Methods() {
			if method.Obj().Exported() {
				lines = append(lines, types.SelectionString(method, (*types.Package).Name))
			}
		}
	}
	for _, other := range scope.Names() {
		kind, isInterface := scope.Lookup(other).Type().Underlying().(*types.Interface)
		if isInterface && scope.Lookup(other).Exported() && other != name.Name() && types.Implements(name.Type(), kind) {
			lines = append(lines, path+" is a "+other)
		}
	}
	return lines
}
