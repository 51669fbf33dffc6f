package arch

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"agentdrive/internal/testing/need"
)

// typedPackage is a package of the module, without its tests.
type typedPackage struct {
	dir   string // from the repository's root
	fset  *token.FileSet
	files []*ast.File
	info  *types.Info
}

func typedPackages(t *testing.T) []typedPackage {
	t.Helper()
	all, err := typeChecked()
	if err != nil || len(all) == 0 {
		t.Fatalf("%d packages: %v", len(all), err)
	}
	return all
}

// typeChecked checks each package against the compiled form of its imports, once for all tests.
var typeChecked = sync.OnceValues(func() (all []typedPackage, err error) {
	const root = "../../.."
	list := exec.Command("go", "list", "-export", "-deps", "-f", `{{.ImportPath}} {{.Export}} {{join .GoFiles " "}}`, "./...")
	list.Dir, list.Stderr, list.Env = root, os.Stderr, append(os.Environ(), "CGO_ENABLED=0")
	out, err := list.Output()
	if err != nil {
		return nil, err
	}
	fset, exports := token.NewFileSet(), map[string]string{}
	config := types.Config{Importer: importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })}
	for line := range strings.Lines(string(out)) { // dependencies come first
		words := strings.Fields(line)
		if len(words) < 3 {
			continue
		}
		exports[words[0]] = words[1]
		dir, ours := strings.CutPrefix(words[0], module+"/")
		if !ours {
			continue
		}
		p := typedPackage{dir: dir, fset: fset, info: &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}}
		for _, name := range words[2:] {
			file, err := parser.ParseFile(fset, filepath.Join(root, dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				return nil, err
			}
			p.files = append(p.files, file)
		}
		if _, err := config.Check(words[0], fset, p.files, p.info); err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	return all, nil
})

// Go evaluates all arguments of cmp.Or, so a step there runs although an earlier one has failed.
// Changing that where the result is replicated would change applied bytes.
func TestNoStepsInCmpOr(t *testing.T) {
	need.Time(t)
	var found []string
	for _, p := range typedPackages(t) {
		for _, file := range p.files {
			for _, decl := range file.Decls {
				for node := range ast.Preorder(decl) {
					if call, ok := node.(*ast.CallExpr); ok && p.isOrOfSteps(call) {
						found = append(found, p.dir+" "+declName(decl))
					}
				}
			}
		}
	}
	checkList(t, "testdata/replicated-cmp-or.txt", found, "cmp.Or runs every step; use early returns, or errors.Join for clean-up")
}

func declName(decl ast.Decl) string {
	f, ok := decl.(*ast.FuncDecl)
	switch {
	case !ok:
		return "var"
	case f.Recv != nil:
		return receiverName(f) + "." + f.Name.Name
	}
	return f.Name.Name
}

// isOrOfSteps reports whether call is a cmp.Or over errors with a later argument that does something.
func (p typedPackage) isOrOfSteps(call *ast.CallExpr) bool {
	function := types.ExprString(call.Fun)
	if function != "cmp.Or" && function != "cmp.Or[error]" || p.info.TypeOf(call).String() != "error" {
		return false
	}
	return slices.ContainsFunc(call.Args[1:], isStep)
}

// isStep reports whether an expression calls anything but a constructor or getter of an error.
func isStep(e ast.Expr) bool {
	call, ok := ast.Unparen(e).(*ast.CallExpr)
	if !ok {
		return false
	}
	switch function := types.ExprString(call.Fun); function {
	case "error", "errs.E", "errors.New", "fmt.Errorf", "context.Cause":
		return slices.ContainsFunc(call.Args, func(arg ast.Expr) bool { return function == "error" && isStep(arg) })
	default:
		return !strings.HasSuffix(function, ".Err") && !strings.HasSuffix(function, ".WithHint")
	}
}
