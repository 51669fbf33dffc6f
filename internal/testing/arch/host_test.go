package arch

import (
	"go/ast"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
)

// Tests run side by side, and beside whatever else the host does. So the tests of
// `make test-all` name a host-wide kernel parameter only to read it.
func TestTestsChangeNoKernelParameter(t *testing.T) {
	parameter := regexp.MustCompile(`/proc/sys/(vm|fs|kernel|dev|user)/|/sys/(module|kernel)/|\b(sysctl|modprobe)\b`)
	const onlyOpens = "controlplane/node/oci/escape_test.go" // from a sandbox, which must be refused
	for _, s := range sources(t) {
		long := slices.ContainsFunc(s.ast.Comments, func(g *ast.CommentGroup) bool { return g.List[0].Text == "//go:build long" })
		if !s.test || long || s.path == onlyOpens || s.dir == "internal/testing/arch" {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				called, ok := n.Fun.(*ast.SelectorExpr)
				return !ok || called.Sel.Name != "ReadFile"
			case *ast.BasicLit:
				if parameter.MatchString(n.Value) {
					t.Errorf("%s: %s is host-wide; only pass it to ReadFile, or use the build tag long", s.line(n), n.Value)
				}
			}
			return true
		})
	}
}

// A lock file that names a registry would send everyone to the mirror of whoever wrote it.
func TestLockFilesNameNoRegistry(t *testing.T) {
	need.Commit(t, "HEAD")
	list := exec.Command("git", "ls-files", "*/package-lock.json", "*/requirements.txt")
	list.Dir = "../../.."
	out, err := list.Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("no lock files: %v", err)
	}
	registry := regexp.MustCompile(`"resolved":|index-url`)
	for name := range strings.FieldsSeq(string(out)) {
		text, err := os.ReadFile(list.Dir + "/" + name)
		if err != nil {
			t.Fatal(err)
		}
		if registry.Match(text) {
			t.Errorf("%s names a registry; with npm, write it with --omit-lockfile-registry-resolved", name)
		}
	}
}
