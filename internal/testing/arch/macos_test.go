package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// checkedPackages imports what has been checked from source.
type checkedPackages map[string]*types.Package

func (c checkedPackages) Import(path string) (*types.Package, error) {
	for _, name := range []string{path, "vendor/" + path} { // the standard library has its own copies of some modules
		if p := c[name]; p != nil {
			return p, nil
		}
	}
	return nil, os.ErrNotExist
}

// The program compiles for macOS. Checking types takes seconds, whereas compiling the libraries
// again takes minutes; `make package` does that.
func TestCompilesForMacOS(t *testing.T) {
	list := exec.Command("go", "list", "-deps", "-f", "{{.ImportPath}}\t{{.Dir}}\t{{join .GoFiles \" \"}}", module+"/cmd/agentdrive")
	list.Stderr, list.Env = os.Stderr, append(os.Environ(), "CGO_ENABLED=0", "GOOS=darwin", "GOARCH=arm64")
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	fset, checked := token.NewFileSet(), checkedPackages{"unsafe": types.Unsafe}
	for line := range strings.Lines(string(out)) { // dependencies come first
		fields := strings.Split(line, "\t")
		path, ours := fields[0], within(fields[0], module)
		if path == "unsafe" {
			continue
		}
		var files []*ast.File
		for name := range strings.FieldsSeq(fields[2]) {
			file, err := parser.ParseFile(fset, filepath.Join(fields[1], name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}
		config := types.Config{Importer: checked, IgnoreFuncBodies: !ours, Sizes: types.SizesFor("gc", "arm64"), Error: func(err error) {
			if ours {
				t.Error(err)
			}
		}}
		checked[path], _ = config.Check(path, fset, files, nil) // Error has reported what is wrong
	}
	if main := checked[module+"/cmd/agentdrive"]; main == nil || main.Scope().Lookup("main") == nil {
		t.Error("the program has no function main")
	}
	if t.Failed() {
		t.Log("give a file that needs Linux the line //go:build linux, or use package internal/sys; see docs/design/contributing.md")
	}
}
