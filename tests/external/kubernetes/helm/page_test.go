package helm

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// A block of shell commands, or a command with arguments within a sentence.
var documented = regexp.MustCompile("(?s)```sh\n(.*?)```|`((?:kubectl|helm) [a-z]+ [^`]+)`")

// Precedes each command. `kubectl exec` and `kubectl logs` would ask a real kubelet.
const prelude = `set -e
kubectl() {
    case $1 in
    exec) shift; [ "$1" != --stdin ] || shift; sh "$HOME/default.$1.exec" "${@:3}" ;;
    logs) command kubectl get "$2" >/dev/null; cat "$HOME/default.${2#job/}"-*.log ;;
    *) command kubectl "$@" ;;
    esac
}
`

type pageCommand struct {
	section, text string
	hasRun        bool
}

// The commands of docs/operating/kubernetes.md, which use the namespace "default".
type page struct {
	*release
	commands []*pageCommand
	// Where the commands run. It has a copy of the chart and the manifests.
	workDirectory string
}

func readPage(r *release) *page {
	p := &page{release: r, workDirectory: r.t.TempDir()}
	for _, directory := range []string{chart, manifestDirectory} {
		check(r.t, os.CopyFS(filepath.Join(p.workDirectory, "deploy", filepath.Base(directory)), os.DirFS(directory)))
	}
	for section := range strings.SplitSeq(string(must(os.ReadFile("../../../../docs/operating/kubernetes.md"))(r.t)), "\n##") {
		heading, body, _ := strings.Cut(section, "\n")
		for _, found := range documented.FindAllStringSubmatch(body, -1) {
			p.commands = append(p.commands, &pageCommand{section: strings.TrimLeft(heading, "# "), text: found[1] + found[2]})
		}
	}
	return p
}

// The next command of a section that has not run and contains part; otherwise the last one that contains it.
func (p *page) take(section, part string) string {
	p.t.Helper()
	var found *pageCommand
	for _, command := range p.commands {
		if command.section == section && strings.Contains(command.text, part) && (found == nil || found.hasRun) {
			found = command
		}
	}
	if found == nil {
		p.t.Fatalf("%q has no command with %q", section, part)
	}
	found.hasRun = true
	return found.text
}

func (p *page) shell(script string) (string, error) {
	command := exec.Command("bash", "-c", prelude+script)
	command.Dir = p.workDirectory
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + p.directory, "KUBECONFIG=" + filepath.Join(p.directory, "kubeconfig")}
	return output(command)
}

// Runs commands of a section, each named by a part of its text, and returns the output of the last.
func (p *page) run(section string, parts ...string) (printed string) {
	p.t.Helper()
	for _, part := range parts {
		p.t.Logf("%s: %s", section, part)
		printed = must(p.shell(p.take(section, part)))(p.t)
	}
	return printed
}

// Counts commands of a section as run.
func (p *page) leaveOut(section string, parts ...string) {
	p.t.Helper()
	for _, part := range parts {
		p.take(section, part)
	}
}

// Fails if a command has not run.
func (p *page) checkAllHaveRun() {
	for _, command := range p.commands {
		if !command.hasRun {
			p.t.Errorf("this command of %q has not run: %s", command.section, command.text)
		}
	}
}
