package arch

import (
	"go/ast"
	"go/types"
	"path"
	"slices"
	"strings"
	"testing"
)

// layers lists the components from the top down. A package imports its own
// component and components of lower layers, so that each can be understood,
// tested and replaced without what stands on it.
var layers = [][]string{
	{"cmd"},
	{"bench"},
	{"controlplane"},
	{"volumes"},
	{"fuseclient"},
	{"metaserver"},
	{"replication"},
	{"chunkserver"},
	{"internal"},
}

// faces are the packages of a service that others may import: its vocabulary,
// its client, its conformance suite, and rules that both sides must apply
// alike. What else it is made of is its own
// business. Programs construct services, and tests may run one.
var faces = map[string][]string{
	"metaserver": {
		"metaserver/meta", "metaserver/metaclient", "metaserver/capability", "metaserver/rules", "metaserver/locks",
		"metaserver/backup", "metaserver/drivediff", "metaserver/fsevents", "metaserver/gitpatch",
	},
	"chunkserver": {"chunkserver/chunk", "chunkserver/chunkclient", "chunkserver/chunktest"},
}

// component returns the component of a package: its top-level folder.
func component(dir string) (name string, layer int) {
	name, _, _ = strings.Cut(dir, "/")
	layer = slices.IndexFunc(layers, func(l []string) bool { return slices.Contains(l, name) })
	return name, layer
}

func TestImportDirection(t *testing.T) {
	for _, s := range sources(t) {
		from, fromLayer := component(s.dir)
		if fromLayer < 0 {
			t.Errorf("%s: folder %q is in no layer; see layers", s.path, from)
			continue
		}
		for _, imp := range s.imports() {
			dir, ours := strings.CutPrefix(imp, module+"/")
			if !ours {
				continue
			}
			to, toLayer := component(dir)
			if to == from {
				continue
			}
			if toLayer <= fromLayer {
				t.Errorf("%s imports %s, which is not below it", s.path, dir)
			}
			allowed, closed := faces[to]
			if closed && !s.test && fromLayer > 1 && !slices.Contains(allowed, dir) {
				t.Errorf("%s imports %s: a service is reached through %v", s.path, dir, allowed)
			}
		}
	}
}

// The data plane works while the control plane is down, and is built without
// it.
func TestDataPlaneNeedsNoControlPlane(t *testing.T) {
	for _, s := range sources(t) {
		if within(s.dir, "controlplane") || within(s.dir, "cmd") || within(s.dir, "bench") {
			continue
		}
		for _, imp := range s.imports() {
			if within(imp, module+"/controlplane") {
				t.Errorf("%s imports %s", s.path, imp)
			}
		}
	}
}

// A service of the control plane imports no other, so that each can be understood and
// removed alone. Shared packages import no service. Only package platform and the alias
// packages of released import paths know services.
func TestServicesNeverImportEachOther(t *testing.T) {
	const services = "controlplane/internal/service/"
	seen := map[string]bool{}
	for _, s := range sources(t) {
		if !within(s.dir, "controlplane") || within(s.dir, "controlplane/platform") {
			continue
		}
		own := path.Base(s.dir) // of an alias package
		if rest, isService := strings.CutPrefix(s.dir, services); isService {
			own, _, _ = strings.Cut(rest, "/")
			seen[own] = true
		} else if !slices.Contains(aliasPackages, s.dir) {
			own = ""
		}
		for _, imp := range s.imports() {
			dir := strings.TrimPrefix(imp, module+"/")
			foreign := strings.HasPrefix(dir, services) && !within(dir, services+own)
			if foreign || slices.Contains(aliasPackages, dir) || within(dir, "controlplane/platform") {
				t.Errorf("%s imports %s: declare an interface, and let package platform supply it", s.path, dir)
			}
		}
	}
	if len(seen) < 2 {
		t.Fatalf("found the services %v in %s", seen, services)
	}
}

var aliasPackages = []string{
	"controlplane/build", "controlplane/drive", "controlplane/image", "controlplane/sandbox", "controlplane/workspace",
}

// Only the program and its generators know the command line.
func TestServersDoNotImportCommandLine(t *testing.T) {
	const cli = "cmd/internal/cli"
	for _, s := range sources(t) {
		if within(s.dir, cli) || s.dir == "cmd/agentdrive" {
			continue
		}
		for _, imp := range s.imports() {
			if within(imp, module+"/"+cli) {
				t.Errorf("%s imports %s", s.path, imp)
			}
		}
	}
}

// Only package root knows the groups of commands, and what they share knows none of them.
func TestCommandGroupsNeverImportEachOther(t *testing.T) {
	const cli = "cmd/internal/cli"
	for _, s := range sources(t) {
		if !within(s.dir, cli) || within(s.dir, cli+"/root") {
			continue
		}
		for _, imp := range s.imports() {
			if dir := strings.TrimPrefix(imp, module+"/"); path.Dir(dir) == cli {
				t.Errorf("%s imports %s: move what both need to a package in %s/internal", s.path, dir, cli)
			}
		}
	}
}

// Test aids stay out of the product. Benchmarks and conformance suites may use them.
func TestProductDoesNotImportTestAids(t *testing.T) {
	for _, s := range sources(t) {
		if s.test || within(s.dir, "bench") || within(s.dir, "internal/testing") || strings.HasSuffix(s.dir, "test") {
			continue
		}
		for _, imp := range s.imports() {
			if within(imp, module+"/internal/testing") {
				t.Errorf("%s imports %s", s.path, imp)
			}
		}
	}
}

// What writing or renaming a path means is decided once, in package pathfs. Apart from that package,
// only a mount sends renames, and only the layers that execute or simulate them know the operation.
func TestFrontEndsBuildNoRename(t *testing.T) {
	frontEnds := []string{"cmd", "controlplane", "fuseclient/drivefs", "fuseclient/filerestore", "fuseclient/s3gateway", "fuseclient/transfer", "metaserver/mirror", "metaserver/push"}
	for _, s := range sources(t) {
		if s.test || !slices.ContainsFunc(frontEnds, func(dir string) bool { return within(s.dir, dir) }) {
			continue
		}
		imports := s.imports()
		for node := range ast.Preorder(s.ast) {
			if name, ok := node.(*ast.SelectorExpr); ok && name.Sel.Name == "Rename" && imports[types.ExprString(name.X)] == module+"/metaserver/meta" {
				t.Errorf("%s uses meta.Rename; call Rename, Commit or Install of a pathfs.Tree", s.line(name))
			}
		}
	}
}

// Pure cores are step machines: the simulator replays a seed exactly only if
// nothing in them reads a clock, does I/O or runs beside the caller.
var (
	pureCores = []string{
		"metaserver/core", "metaserver/tree", "metaserver/internal/inomap", "metaserver/internal/layers", "metaserver/internal/planner", "metaserver/internal/record",
		"metaserver/rules", "metaserver/locks", "fuseclient/core", "fuseclient/internal/extentmap", "replication/writelog",
	}
	impure = []string{"time", "sync", "os", "net", "math/rand", "crypto/rand", "io/ioutil", "log", "runtime", "syscall", "golang.org/x/sys", "context"}
)

func TestPureCores(t *testing.T) {
	for _, s := range sources(t) {
		if s.test || !slices.ContainsFunc(pureCores, func(core string) bool { return within(s.dir, core) }) {
			continue
		}
		for _, imp := range s.imports() {
			if slices.ContainsFunc(impure, func(bad string) bool { return within(imp, bad) }) {
				t.Errorf("%s imports %s: a core has no clock, lock or I/O", s.path, imp)
			}
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n.(type) {
			case *ast.GoStmt:
				t.Errorf("%s: go statement in a core", s.line(n))
			case *ast.SelectStmt, *ast.SendStmt, *ast.ChanType:
				t.Errorf("%s: channel in a core", s.line(n))
			}
			return true
		})
	}
}

// Only package push can write to a user's bucket, so no server, and no other command, may reach that package.
func TestOnlyPushCommandImportsPush(t *testing.T) {
	const push, command = "metaserver/push", "cmd/internal/cli/drivecmd/push.go"
	found := false
	for _, s := range sources(t) {
		for _, imp := range s.imports() {
			if imp != module+"/"+push {
				continue
			}
			found = true
			if s.path != command {
				t.Errorf("%s imports %s, which only %s may", s.path, push, command)
			}
		}
	}
	if !found {
		t.Errorf("nothing imports %s", push)
	}
}
