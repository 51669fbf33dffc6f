package arch

import (
	"fmt"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	// goClient is the only supported package, which docs/guide/go.md describes.
	goClient = "fuseclient/drivefs"
	// notSupported is in the documentation of every other package outside internal folders.
	// A release does not record the names of such a package, so its new names are never frozen.
	notSupported = "This package is not a supported API."
)

// Every name that a release has recorded is still exported, with the same type.
// Only the Go client gains names that a release has to keep, and only on purpose.
func TestReleasedAPI(t *testing.T) {
	const file = "testdata/unreleased-api.txt"
	if *record != "" {
		recordRelease(t, "api", supportedAPI(publicPackages(t, *recordFrom)))
	}
	problems, added := checkAPI(publicPackages(t, "../../.."), released(t, "api"))
	for _, problem := range problems {
		t.Error(problem)
	}
	checkList(t, file, added, "the next release would have to keep this; unexport it, or describe it in docs/guide/go.md and list it in "+file)
}

// checkAPI returns the violations of the rules, and the features that the Go client has gained.
// recorded is sorted.
func checkAPI(packages []publicPackage, recorded []string) (problems, added []string) {
	var current []string
	for _, p := range packages {
		features, uses := p.api()
		current = append(current, features...)
		switch {
		case p.dir() == goClient:
			added = without(features, recorded)
			if !p.supported() {
				problems = append(problems, fmt.Sprintf("%s is the supported client; remove %q from its documentation", goClient, notSupported))
			}
			for _, other := range uses {
				problems = append(problems, fmt.Sprintf("%s exposes a type of %s, which may change; declare a type in the client instead", goClient, other))
			}
		case p.supported():
			problems = append(problems, fmt.Sprintf("%s: the next release would have to keep its new names; move the package under internal, or end its documentation with %q", p.dir(), notSupported))
		}
	}
	slices.Sort(current)
	for _, feature := range without(recorded, current) {
		problems = append(problems, "released, but removed or changed: "+feature)
	}
	return problems, added
}

// supportedAPI returns the sorted features that a release of these packages records.
func supportedAPI(packages []publicPackage) (all []string) {
	for _, p := range packages {
		if p.supported() {
			features, _ := p.api()
			all = append(all, features...)
		}
	}
	slices.Sort(all)
	return all
}

// publicPackage is a package that other modules can import.
type publicPackage struct {
	*types.Package
	doc string
}

func (p publicPackage) dir() string { return strings.TrimPrefix(p.Path(), module+"/") }

func (p publicPackage) supported() bool {
	return !strings.Contains(strings.Join(strings.Fields(p.doc), " "), notSupported)
}

// api returns one line for each feature of the package, and the other packages of the module whose
// types appear in those features. The lines omit the packages of types, so that a type may move if it
// leaves an alias.
func (p publicPackage) api() (features, uses []string) {
	used := map[string]bool{}
	unqualified := func(other *types.Package) string {
		if other != p.Package && within(other.Path(), module) {
			used[other.Path()] = true
		}
		return ""
	}
	for _, name := range p.Scope().Names() {
		if token.IsExported(name) {
			for _, f := range featuresOf(p.Scope().Lookup(name), unqualified) {
				features = append(features, p.dir()+" "+name+f)
			}
		}
	}
	return features, slices.Sorted(maps.Keys(used))
}

// publicPackages compiles the module in dir, and returns its packages outside internal folders.
func publicPackages(t *testing.T, dir string) (packages []publicPackage) {
	const format = `{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}}|{{.Export}}|{{.Dir}}|{{join .GoFiles " "}}{{end}}`
	list := exec.Command("go", "list", "-export", "-f", format, "./...")
	list.Dir, list.Stderr = dir, os.Stderr
	list.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(out)) {
		fields := strings.Split(line, "|")
		path, export, folder, files := fields[0], fields[1], fields[2], strings.Fields(fields[3])
		if slices.Contains(strings.Split(path, "/"), "internal") {
			continue
		}
		open := func(string) (io.ReadCloser, error) { return os.Open(export) }
		pkg, err := importer.ForCompiler(token.NewFileSet(), "gc", open).Import(path)
		if err != nil {
			t.Fatal(err)
		}
		packages = append(packages, publicPackage{pkg, packageDoc(t, folder, files)})
	}
	return packages
}

// packageDoc returns the package comments of the files in dir.
func packageDoc(t *testing.T, dir string, files []string) (doc string) {
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, name), nil, parser.PackageClauseOnly|parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		doc += file.Doc.Text()
	}
	return doc
}

// featuresOf describes what a program may rely on about a declaration.
func featuresOf(obj types.Object, q types.Qualifier) []string {
	typ := obj.Type()
	switch obj.(type) {
	case *types.Const:
		return []string{" const " + typeText(typ, q)}
	case *types.Var:
		return []string{" var " + typeText(typ, q)}
	case *types.Func:
		return []string{" " + typeText(typ, q)}
	}
	var features []string
	switch u := typ.Underlying().(type) {
	case *types.Struct:
		features = append(features, " struct")
		if types.Comparable(typ) {
			features = append(features, " comparable")
		}
		for field := range u.Fields() {
			if field.Exported() {
				features = append(features, "."+field.Name()+" field "+typeText(field.Type(), q))
			}
		}
	case *types.Interface: // a new method would break its implementations
		features = append(features, fmt.Sprintf(" interface of %d methods", u.NumMethods()))
	default:
		features = append(features, " type "+typeText(u, q))
	}
	if !types.IsInterface(typ) {
		typ = types.NewPointer(typ)
	}
	for method := range types.NewMethodSet(typ).Methods() {
		if method.Obj().Exported() {
			features = append(features, "."+method.Obj().Name()+" "+typeText(method.Type(), q))
		}
	}
	return features
}

// typeText omits the names of parameters.
func typeText(typ types.Type, q types.Qualifier) string {
	sig, ok := typ.(*types.Signature)
	if !ok {
		return types.TypeString(typ, q)
	}
	var params, results []string
	for v := range sig.Params().Variables() {
		params = append(params, typeText(v.Type(), q))
	}
	if sig.Variadic() {
		params[len(params)-1] += "..."
	}
	for v := range sig.Results().Variables() {
		results = append(results, typeText(v.Type(), q))
	}
	return "func(" + strings.Join(params, ", ") + ") (" + strings.Join(results, ", ") + ")"
}
