package arch

import (
	"flag"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const releasedAPI = "testdata/released-api.txt"

var recordAPI = flag.String("record-api", "", "write "+releasedAPI+" from the release checked out in this directory")

// Everything that a release exported outside internal folders is still exported,
// with the same type.
func TestReleasedAPI(t *testing.T) {
	if *recordAPI != "" {
		if err := os.WriteFile(releasedAPI, []byte(strings.Join(exportedAPI(t, *recordAPI), "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	released, err := os.ReadFile(releasedAPI)
	if err != nil {
		t.Fatal(err)
	}
	current := exportedAPI(t, "../..")
	for feature := range strings.SplitSeq(strings.TrimSpace(string(released)), "\n") {
		if _, found := slices.BinarySearch(current, feature); !found {
			t.Errorf("removed or changed: %s", feature)
		}
	}
}

// exportedAPI returns one sorted line for each feature of the module in dir.
func exportedAPI(t *testing.T, dir string) []string {
	list := exec.Command("go", "list", "-export", "-f", `{{if ne .Name "main"}}{{.ImportPath}} {{.Export}}{{end}}`, "./...")
	list.Dir, list.Stderr = dir, os.Stderr
	list.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	var features []string
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		if file == "" || slices.Contains(strings.Split(path, "/"), "internal") {
			continue
		}
		open := func(string) (io.ReadCloser, error) { return os.Open(file) }
		pkg, err := importer.ForCompiler(token.NewFileSet(), "gc", open).Import(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range pkg.Scope().Names() {
			if token.IsExported(name) {
				for _, f := range featuresOf(pkg.Scope().Lookup(name)) {
					features = append(features, strings.TrimPrefix(path, module+"/")+" "+name+f)
				}
			}
		}
	}
	slices.Sort(features)
	return features
}

// featuresOf describes what a program may rely on about a declaration.
func featuresOf(obj types.Object) []string {
	typ := obj.Type()
	switch obj.(type) {
	case *types.Const:
		return []string{" const " + typeText(typ)}
	case *types.Var:
		return []string{" var " + typeText(typ)}
	case *types.Func:
		return []string{" " + typeText(typ)}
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
				features = append(features, "."+field.Name()+" field "+typeText(field.Type()))
			}
		}
	case *types.Interface: // a new method would break its implementations
		features = append(features, fmt.Sprintf(" interface of %d methods", u.NumMethods()))
	default:
		features = append(features, " type "+typeText(u))
	}
	if !types.IsInterface(typ) {
		typ = types.NewPointer(typ)
	}
	for method := range types.NewMethodSet(typ).Methods() {
		if method.Obj().Exported() {
			features = append(features, "."+method.Obj().Name()+" "+typeText(method.Type()))
		}
	}
	return features
}

// typeText omits parameter names and package names, so that a type may move if it
// leaves an alias.
func typeText(typ types.Type) string {
	sig, ok := typ.(*types.Signature)
	if !ok {
		return types.TypeString(typ, func(*types.Package) string { return "" })
	}
	var params, results []string
	for v := range sig.Params().Variables() {
		params = append(params, typeText(v.Type()))
	}
	if sig.Variadic() {
		params[len(params)-1] += "..."
	}
	for v := range sig.Results().Variables() {
		results = append(results, typeText(v.Type()))
	}
	return "func(" + strings.Join(params, ", ") + ") (" + strings.Join(results, ", ") + ")"
}
