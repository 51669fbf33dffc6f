package arch

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const modelDir = "../../../bench/tla"

var quoted = regexp.MustCompile("`([^`]+)`")

// The model of the lease protocol is worth something as long as one can find
// what it says in the code: its table maps actions to functions by name.
func TestModelNamesFunctions(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(modelDir, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(text), "| Action | Function |")
	table, _, _ = strings.Cut(table, "\n\n")
	actions, functions := modelActions(t), functionsByDir(t)
	rows := 0
	for row := range strings.SplitSeq(table, "\n") {
		cells := strings.Split(row, "|")
		if len(cells) != 4 || !strings.Contains(row, "`") {
			continue
		}
		rows++
		for _, m := range quoted.FindAllStringSubmatch(cells[1], -1) {
			if !actions[m[1]] {
				t.Errorf("the model has no action %s", m[1])
			}
		}
		dir := ""
		for _, m := range quoted.FindAllStringSubmatch(cells[2], -1) {
			switch name := m[1]; {
			case strings.Contains(name, "/"):
				if dir = name; functions[dir] == nil {
					t.Errorf("no package %s", dir)
				}
			case !functions[dir][name]:
				t.Errorf("%s has no function %s (of the actions%s)", dir, name, cells[1])
			}
		}
	}
	if rows < 10 {
		t.Errorf("only %d rows were found", rows)
	}
}

var definition = regexp.MustCompile(`(?m)^(\w+)(\([^)]*\))? ==`)

func modelActions(t *testing.T) map[string]bool {
	files, err := filepath.Glob(modelDir + "/*.tla")
	if err != nil {
		t.Fatal(err)
	}
	actions := map[string]bool{}
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range definition.FindAllStringSubmatch(string(text), -1) {
			actions[m[1]] = true
		}
	}
	return actions
}

func functionsByDir(t *testing.T) map[string]map[string]bool {
	all := map[string]map[string]bool{}
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		if all[s.dir] == nil {
			all[s.dir] = map[string]bool{}
		}
		for _, d := range s.ast.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok {
				all[s.dir][fn.Name.Name] = true
			}
		}
	}
	return all
}
