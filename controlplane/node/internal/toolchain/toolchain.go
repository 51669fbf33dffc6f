// Package toolchain holds the scripts that install interpreters, package managers and
// locked dependencies. They run inside an image while it is built.
package toolchain

import (
	"embed"
	"io/fs"
)

//go:embed scripts/*.sh scripts/*.py scripts/*.cjs
var scripts embed.FS

// Scripts returns the scripts by file name. They must be put into one directory.
func Scripts() map[string]string {
	files := map[string]string{}
	entries, _ := fs.ReadDir(scripts, "scripts") // embedded files are always readable
	for _, e := range entries {
		text, _ := scripts.ReadFile("scripts/" + e.Name())
		files[e.Name()] = string(text)
	}
	return files
}
