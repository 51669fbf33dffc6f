package clients

import (
	"regexp"
	"strings"
	"testing"
	"time"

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
		drives, sandboxes := read[struct{ Drives []named }](t, c, "drive", "list").Drives, listSandboxes(t, c)
		if has(drives, "trunk-"+args[0]) || has(drives, "absent-doomed") || has(sandboxes, "doomed") {
			t.Fatalf("%v left something behind: drives %v, sandboxes %v", args, drives, sandboxes)
		}
		if !has(drives, "trunk") || !has(sandboxes, "resident") {
			t.Fatalf("%v deleted too much: drives %v, sandboxes %v", args, drives, sandboxes)
		}
	}
	wantOutput(t, c, "resident", "cat /work/sub/f", "one two")
	do(t, c, "sandbox", "delete", "resident")
	cases(t, c, withScript(javascript(t), "snapshots.mjs"))
}

// ownForks covers the forks that a label or variable asks for, and deleting by labels.
func ownForks(t *testing.T, c *cluster.Cluster) {
	create := func(args ...string) []string {
		return append([]string{"sandbox", "create", "--memory", "256", "--label", "suite=own"}, args...)
	}
	wantForks := func(n int) {
		t.Helper()
		if list := do(t, c, "drive", "list"); strings.Count(list, "exam-") != n {
			t.Fatalf("want %d forks of exam:\n%s", n, list)
		}
	}
	do(t, c, "drive", "create", "exam")
	graded := create("attempt", "--env", "AGENTDRIVE_FORK=exam=/work", "--env", "AGENTDRIVE_FORK_KEEP=1h")
	kept := read[struct{ Forks []struct{ Name string } }](t, c, graded...).Forks[0].Name
	do(t, c, "sandbox", "exec", "attempt", "mkdir /work/sub; echo one >/work/sub/f")
	do(t, c, "sandbox", "delete", "attempt")
	do(t, c, "drive", "merge", kept)

	again := create("attempt", "--label", "agentdrive-fork=exam=/work,exam/sub=/sub", "--if-not-exists")
	do(t, c, again...)
	do(t, c, again...)
	do(t, c, "sandbox", "exec", "attempt", "echo two >>/sub/f")
	do(t, c, "sandbox", "fork", "attempt", "attempt-copy")
	do(t, c, "sandbox", "delete", "attempt-copy")
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	b.ask("PUT", b.env["BL_API_URL"]+"/sandboxes/attempt", `{"spec": {"runtime": {"memory": 300}}}`, nil) // recreates it
	wantOutput(t, c, "attempt", "cat /work/sub/f", "one two")

	b.ask("POST", b.env["BL_API_URL"]+"/drives", `{"metadata": {"name": "answers"}, "spec": {"permissions": [{"labels": {"role": "grader"}, "mode": "read-write"}]}}`, nil)
	for message, request := range map[string]string{
		"permission denied": "answers=/x", "absent not found": "absent=/x", "no snapshot": "exam@absent=/x", "would hide": "exam=/proc", "such as": "exam",
	} {
		refuses(t, c, message, create("--label", "agentdrive-fork=exam=/work,"+request, "--label", "agentdrive-fork-keep=1h")...)
	}
	wantForks(2)
	do(t, c, "sandbox", "snapshot", "attempt", "solved", "--drives")
	if got := do(t, c, "sandbox", "delete", "--label", "suite=own"); got != "sandbox attempt deleted\n" {
		t.Error(got)
	}
	wantForks(2) // the snapshot holds its sandbox's fork
	const review = "a-copy-with-a-name-too-long-for-its-fork-review"
	do(t, c, "sandbox", "fork", "attempt@solved", review)
	do(t, c, "sandbox", "delete", "attempt@solved")
	c.Eventually("the end of the held fork", func() bool { return strings.Count(do(t, c, "drive", "list"), "exam-") == 2 })
	wantOutput(t, c, review, "cat /work/sub/f", "one two")
	do(t, c, "sandbox", "delete", review)
	do(t, c, "drive", "delete", regexp.MustCompile(`exam-\S+-review`).FindString(do(t, c, "drive", "list")))
	do(t, c, "drive", "fork", "exam", "exam-timed", "--ttl", "1h", "--label", "suite=own")
	expiry := read[struct {
		At time.Time `json:"expires_at"`
	}](t, c, "drive", "set", "exam-timed", "--ttl", "2w").At
	for _, shown := range []string{do(t, c, "drive", "get", "exam-timed"), do(t, c, "drive", "list")} {
		if time.Until(expiry) < 24*time.Hour || !strings.Contains(shown, expiry.Format(time.RFC3339)) {
			t.Errorf("the fork expires at %v:\n%s", expiry, shown)
		}
	}
	do(t, c, "drive", "delete", "--label", "suite=own", "--label", "unset=")
	wantForks(2)
	do(t, c, "drive", "delete", "--label", "suite=own")
	refuses(t, c, "deleted only 2 of 3", "drive", "delete", "absent", "answers", "exam")
	wantForks(0)
}

// taskForks needs the job "script". The second mkdir would fail if the tasks shared a drive.
func taskForks(t *testing.T, c *cluster.Cluster) {
	do(t, c, "drive", "create", "chores")
	refuses(t, c, "such as", "run", "job", "script", "--data", `{"env": {"AGENTDRIVE_FORK": "chores"}}`)
	for keep, want := range map[string]int{"0": 0, "1h": 2} {
		do(t, c, "run", "job", "script", "--data",
			`{"tasks": [{}, {}], "env": {"SCRIPT": "mkdir /work/own", "AGENTDRIVE_FORK": "chores=/work", "AGENTDRIVE_FORK_KEEP": "`+keep+`"}}`)
		if got := read[struct{ Names []string }](t, c, "drive", "delete", "--label", "agentdrive-job=script"); len(got.Names) != want {
			t.Errorf("kept for %s: %v", keep, got.Names)
		}
	}
	do(t, c, "drive", "delete", "chores")
}
