package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// sampleModule holds packages that are compiled from strings, and may import each other.
type sampleModule struct {
	t        *testing.T
	packages []publicPackage
}

func (m *sampleModule) Import(path string) (*types.Package, error) {
	i := slices.IndexFunc(m.packages, func(p publicPackage) bool { return p.Path() == path })
	return m.packages[i].Package, nil
}

func (m *sampleModule) add(dir, text string) {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, dir, text, parser.ParseComments)
	if err != nil {
		m.t.Fatal(err)
	}
	pkg, err := (&types.Config{Importer: m}).Check(module+"/"+dir, fset, []*ast.File{file}, nil)
	if err != nil {
		m.t.Fatal(err)
	}
	m.packages = append(m.packages, publicPackage{pkg, file.Doc.Text()})
}

func TestRulesOfTheAPI(t *testing.T) {
	const (
		optOut   = "// " + notSupported + "\n"
		meta     = "package meta; type Ino uint64;"
		client   = "package drivefs; func Dial() {};"
		withMeta = `package drivefs; import "agentdrive/meta"; func Dial() {};`
		dial     = goClient + " Dial func() ()"
	)
	recorded := []string{dial, "meta Ino type uint64"}
	for _, c := range []struct {
		name                string
		meta, client, other string
		problem             string // a part of the only problem
		added               string
	}{
		{name: "no change", meta: optOut + meta, client: client},
		{name: "new name in an unsupported package", meta: optOut + meta + "func New() {}", client: client},
		{name: "wrapped sentence", meta: "// This package is not\n// a supported API.\n" + meta, client: client},
		{name: "new unsupported package", meta: optOut + meta, client: client, other: optOut + "package other; func New() {}"},
		{name: "new name in the client", meta: optOut + meta, client: client + "func New() {}", added: goClient + " New func() ()"},
		{name: "new name without the sentence", meta: meta + "func New() {}", client: client, problem: "meta: the next release"},
		{name: "new supported package", meta: optOut + meta, client: client, other: "package other; func New() {}", problem: notSupported},
		{name: "released name removed", meta: optOut + "package meta", client: client, problem: "removed or changed: meta Ino"},
		{name: "released name changed", meta: optOut + "package meta; type Ino uint32", client: client, problem: "removed or changed: meta Ino"},
		{name: "client opts out", meta: optOut + meta, client: optOut + client, problem: "is the supported client"},
		{name: "client hides a foreign type", meta: optOut + meta, client: withMeta + "var root meta.Ino"},
		{
			name: "client exposes a foreign type", meta: optOut + meta, client: withMeta + "func Roots() []meta.Ino { return nil }",
			problem: "exposes a type of agentdrive/meta", added: goClient + " Roots func() ([]Ino)",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := &sampleModule{t: t}
			m.add("meta", c.meta)
			m.add(goClient, c.client)
			if c.other != "" {
				m.add("other", c.other)
			}
			problems, added := checkAPI(m.packages, recorded)
			if len(problems) != min(len(c.problem), 1) || !strings.Contains(strings.Join(problems, ""), c.problem) {
				t.Errorf("problems %q, want %q", problems, c.problem)
			}
			if strings.Join(added, "\n") != c.added {
				t.Errorf("added %q, want %q", added, c.added)
			}
			if c.problem == "" {
				if next := strings.Join(supportedAPI(m.packages), "\n"); next != strings.TrimSpace(dial+"\n"+c.added) {
					t.Errorf("the next release records %q, want only the client", next)
				}
			}
		})
	}
}
