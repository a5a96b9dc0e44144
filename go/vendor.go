//go:build ignore

package dengine

import "embed"

// `go mod vendor` copies only folders with packages and embedded files. It ignores build constraints, so this file
// makes it copy lib/.
//
//go:embed lib/*.h lib/*/*
var _ embed.FS
