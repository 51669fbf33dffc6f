package arch

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// scripts/test-report must name every way in which a package can fail.
func TestReportShowsCrashes(t *testing.T) {
	dir := t.TempDir()
	files := map[string]string{"go.mod": "module m\n"}
	for name, body := range map[string]string{
		"passes": ``,
		"fails":  `t.Error("wrong sum")`,
		"panics": `go panic("in another goroutine"); time.Sleep(time.Hour)`,
		"hangs":  `time.Sleep(time.Hour)`,
		"exits":  `println("last words"); os.Exit(3)`,
		"broken": `missing()`,
	} {
		files[name+"/x_test.go"] = `package x; import ("os"; "testing"; "time"); var _, _ = os.Exit, time.Sleep
			func TestX(t *testing.T) {` + body + `}`
	}
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	run := exec.Command("sh", "-c", `
		go test -v -vet=off ./broken ./exits ./fails ./panics ./passes
		go test -v -vet=off -timeout 100ms ./hangs`)
	run.Dir = dir
	log, err := run.CombinedOutput()
	if err == nil {
		t.Fatalf("the tests passed:\n%s", log)
	}
	for mode, wants := range map[string][]string{
		"summary": {
			"1 packages passed, 5 failed (", "1 panicked", "1 timed out", "1 did not build",
			"1 exited without a failed test", "1 tests passed, 1 failed", "  m/panics panicked\n",
		},
		"complaints": {
			"TestX said:\n    x_test.go:2: wrong sum", "m/panics panicked:\npanic: in another goroutine",
			"m/hangs timed out:\npanic: test timed out", "m/broken did not build:\nbroken/x_test.go:2",
			"m/exits exited without a failed test:\n", "last words",
		},
	} {
		report := exec.Command("../../../scripts/test-report", mode)
		report.Stdin = bytes.NewReader(log)
		out, err := report.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", mode, err, out)
		}
		for _, want := range wants {
			if !strings.Contains(string(out), want) {
				t.Errorf("%s lacks %q:\n%s", mode, want, out)
			}
		}
	}
}

func TestUnlistedSkipFails(t *testing.T) {
	const log = "=== RUN   TestA\n=== RUN   TestA/sub\n    a_test.go:1: needs root\n--- PASS: TestA (0.00s)\n" +
		"    --- SKIP: TestA/sub (0.00s)\nok  \tm/a/b\t1s\n=== RUN   TestA\n--- PASS: TestA (0.00s)\nok  \tm/c\t1s\n"
	for list, allowed := range map[string]bool{
		"a/b TestA/sub a reason":   true,
		"":                         false,
		"a/b TestA/sub":            false,
		"a/b TestA a reason":       false,
		"c TestA/sub a reason":     false,
		"# a/b TestA/sub a reason": false,
	} {
		file := filepath.Join(t.TempDir(), "skips")
		if err := os.WriteFile(file, []byte(list+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
		report := exec.Command("../../../scripts/test-report", "skips", file)
		report.Stdin = strings.NewReader(log)
		out, err := report.CombinedOutput()
		named := strings.Contains(string(out), "a/b TestA/sub: needs root")
		if (err == nil) != allowed || named == allowed {
			t.Errorf("with the list %q: %v\n%s", list, err, out)
		}
	}
}

func TestSkipsAcrossParts(t *testing.T) {
	skip := func(pkg, reason string) string {
		return "=== RUN   TestA\n    a_test.go:1: " + reason + "\n--- SKIP: TestA (0.00s)\nok  \tm/" + pkg + "\t1s\n"
	}
	report := func(log string, args ...string) (string, error) {
		cmd := exec.Command("../../../scripts/test-report", args...)
		cmd.Stdin = strings.NewReader(log)
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	quick := skip("a", "needs time")
	for later, complete := range map[string]bool{
		"": false,
		"--- PASS: TestA (0.00s)\nok  \tm/a\t1s\n": true,
		"--- PASS: TestA (0.00s)\nok  \tm/b\t1s\n": false,
		skip("a", "needs Linux 6.16"):              true,
		skip("a", "needs FUSE"):                    false,
	} {
		if out, err := report(quick+later, "skips", os.DevNull); (err == nil) != complete {
			t.Errorf("with the later part %q: %v\n%s", later, err, out)
		}
	}
	const want = "2 skipped, needs time\n  a (TestA)\n  c (TestA)\n1 skipped, needs FUSE\n  b (TestA)\n"
	if out, err := report(quick+skip("b", "needs FUSE")+skip("c", "needs time"), "summary"); err != nil || !strings.HasSuffix(out, want) {
		t.Errorf("skips are not grouped by reason: %v\n%s", err, out)
	}
}
