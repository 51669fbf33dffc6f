package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
	"testing"
)

// A reader takes the statement in an if header for part of the condition. So it must
// assign something that the condition reads.
func TestIfHeaders(t *testing.T) {
	for _, s := range sources(t) {
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if stmt, ok := n.(*ast.IfStmt); ok && !s.generated && hasUnrelatedInit(stmt) {
				t.Errorf("%s: the condition does not use the statement in the if header; give it its own line", s.line(n))
			}
			return true
		})
	}
}

func hasUnrelatedInit(stmt *ast.IfStmt) bool {
	var targets []ast.Expr
	switch init := stmt.Init.(type) {
	case nil:
		return false
	case *ast.AssignStmt:
		targets = init.Lhs
	case *ast.IncDecStmt:
		targets = []ast.Expr{init.X}
	}
	for n := range ast.Preorder(stmt.Cond) {
		used, ok := n.(ast.Expr)
		if ok && slices.ContainsFunc(targets, func(e ast.Expr) bool { return types.ExprString(e) == types.ExprString(used) }) {
			return false
		}
	}
	return true
}

func TestUnrelatedInit(t *testing.T) {
	for header, want := range map[string]bool{
		"ok":                         false,
		"err := f(); err != nil":     false,
		"s.n++; s.n > 3":             false,
		"s.a, err = f(); err != nil": false,
		"s.a = f(); s.b":             true,
		"n := f(); ok":               true,
		"f(); ok":                    true,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() { if "+header+" {} }", 0)
		if err != nil {
			t.Fatal(err)
		}
		stmt := file.Decls[0].(*ast.FuncDecl).Body.List[0].(*ast.IfStmt)
		if got := hasUnrelatedInit(stmt); got != want {
			t.Errorf("if %s: unrelated = %v, want %v", header, got, want)
		}
	}
}
