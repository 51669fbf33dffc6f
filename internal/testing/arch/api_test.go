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
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	record     = flag.String("record", "", "record the Go API and the metrics under this release name")
	recordFrom = flag.String("source", "../../..", "the directory in which the release to record is checked out")
)

// Everything that a release exported outside internal folders is still exported,
// with the same type. Whatever else is exported there was added on purpose.
func TestReleasedAPI(t *testing.T) {
	const file = "testdata/unreleased-api.txt"
	added := checkReleases(t, "api", exportedAPI)
	checkList(t, file, added, "the next release would have to keep this; unexport it, move it under internal, or list it in "+file)
}

// Every metric of a release is still registered, with the same type.
func TestReleasedMetrics(t *testing.T) { checkReleases(t, "metrics", registeredMetrics) }

// checkReleases checks that features still returns every line of testdata/KIND-*.txt,
// and returns its other lines.
func checkReleases(t *testing.T, kind string, features func(t *testing.T, dir string) []string) (added []string) {
	if *record != "" {
		text := strings.Join(features(t, *recordFrom), "\n") + "\n"
		if err := os.WriteFile("testdata/"+kind+"-"+*record+".txt", []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	files, err := filepath.Glob("testdata/" + kind + "-*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no recorded releases: %v", err)
	}
	current := features(t, "../../..")
	inRelease := map[string]bool{}
	for _, file := range files {
		released, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for feature := range strings.SplitSeq(strings.TrimSpace(string(released)), "\n") {
			inRelease[feature] = true
			if _, found := slices.BinarySearch(current, feature); !found {
				t.Errorf("%s: removed or changed: %s", file, feature)
			}
		}
	}
	return slices.DeleteFunc(current, func(feature string) bool { return inRelease[feature] })
}

// registeredMetrics returns the sorted names and types of the metrics in the source in dir.
func registeredMetrics(t *testing.T, dir string) []string {
	file := filepath.Join(t.TempDir(), "metrics.md")
	gen := exec.Command("go", "run", "./internal/obs/gen", ".", file)
	gen.Dir, gen.Stderr = dir, os.Stderr
	if err := gen.Run(); err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var metrics []string
	for _, row := range regexp.MustCompile("`(agentdrive_\\w+)` \\| (\\w+)").FindAllStringSubmatch(string(page), -1) {
		metrics = append(metrics, row[1]+" "+row[2])
	}
	slices.Sort(metrics)
	return slices.Compact(metrics)
}

// unsupportedPackages returns the packages that are outside internal folders only because other
// components need them. A released package cannot become one: its names would count as removed.
func unsupportedPackages(t *testing.T) map[string]bool {
	paths := map[string]bool{}
	for _, s := range sources(t) {
		if strings.Contains(s.ast.Doc.Text(), "This package is not a supported API") {
			paths[module+"/"+s.dir] = true
		}
	}
	return paths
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
	unsupported := unsupportedPackages(t)
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		if file == "" || unsupported[path] || slices.Contains(strings.Split(path, "/"), "internal") {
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
