// Package isolated lets denginetest create clients that ignore the environment variables.
package isolated

// New has the signature of dengine.New. Package dengine sets it, so this package cannot name its types.
var New any
