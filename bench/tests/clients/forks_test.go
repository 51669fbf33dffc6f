package clients

import (
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// driveForks covers `sandbox create --drive-fork`, and then snapshots.mjs.
func driveForks(t *testing.T, c *cluster.Cluster) {
	create := func(args ...string) []string {
		return append([]string{"sandbox", "create", "--memory", "256"}, args...)
	}
	do(t, c, "drive", "create", "trunk")
	do(t, c, create("resident", "--drive", "trunk=/work")...)
	do(t, c, "sandbox", "exec", "resident", "mkdir /work/sub; echo one >/work/sub/f")
	do(t, c, "drive", "snapshot", "trunk", "first")

	try := create("try", "--drive-fork", "trunk=/work", "--drive-fork", "trunk/sub=/sub")
	if r := c.Run(try...); r.Code != 0 || r.Stdout != "try\n" || !strings.Contains(r.Stderr, "trunk-try") {
		t.Fatal(r)
	}
	do(t, c, "sandbox", "exec", "try", "echo two >>/sub/f")
	do(t, c, append(try, "--if-not-exists")...)
	refuses(t, c, "trunk-try already exists", create("try", "--drive-fork", "trunk@first=/work", "--if-not-exists")...)
	wantOutput(t, c, "try", "cat /work/sub/f", "one two")
	wantOutput(t, c, "resident", "cat /work/sub/f", "one")
	do(t, c, "sandbox", "delete", "try")
	refuses(t, c, "drive delete trunk-try", try...)
	do(t, c, "drive", "merge", "trunk-try")

	unnamed := read[struct {
		Name  string
		Forks []struct{ Name, From string }
	}](t, c, create("--drive-fork", "trunk@first=/work")...)
	if len(unnamed.Forks) != 1 || unnamed.Forks[0].Name != "trunk-"+unnamed.Name {
		t.Errorf("%+v", unnamed)
	}
	wantOutput(t, c, unnamed.Name, "cat /work/sub/f", "one")
	do(t, c, "sandbox", "delete", unnamed.Name)

	for message, args := range map[string][]string{
		"absent not found": {"doomed", "--drive-fork", "absent=/other"},
		"no-such-image":    {"doomed", "--image", "no-such-image"},
		"no snapshot":      {"doomed", "--drive", "trunk@absent=/x"},
		"both be named":    {"doomed", "--drive-fork", "trunk@first=/other"},
		"already exists":   {"resident"},
		"already in use":   {"resident", "--if-not-exists"},
	} {
		refuses(t, c, message, append(create("--drive-fork", "trunk=/work"), args...)...)
		if left := do(t, c, "drive", "list") + do(t, c, "sandbox", "list"); strings.Contains(left, "doomed") || strings.Contains(left, "trunk-resident") {
			t.Fatalf("%v left something behind:\n%s", args, left)
		}
	}
	wantOutput(t, c, "resident", "cat /work/sub/f", "one two")
	do(t, c, "sandbox", "delete", "resident")
	cases(t, c, withScript(javascript(t), "snapshots.mjs"))
}
