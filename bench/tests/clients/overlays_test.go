package clients

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// describeTree prints all that a commit must keep of the files below the current directory.
const describeTree = `all=$(find . -printf '%p %y %m %U:%G %T@ %l\n' ! -type d -printf '%p %n %s\n' -type f -exec md5sum {} +); echo "$all" | sort`

// overlayProject is a drive with the snapshot v1, and a sandbox of the same name that has mounted the drive at /app.
type overlayProject struct {
	*testing.T
	c    *cluster.Cluster
	name string
}

func newOverlayProject(t *testing.T, c *cluster.Cluster, name string) overlayProject {
	p := overlayProject{t, c, name}
	do(t, c, "drive", "create", name)
	do(t, c, p.create(name, "--drive", name+"=/app")...)
	p.run(name, `mkdir -p src/deep private; echo one >src/a; echo two >src/deep/b; ln src/a link; echo deps >.gitignore; chown 1000:1001 private`)
	do(t, c, "drive", "snapshot", name, "v1")
	t.Cleanup(func() {
		do(t, c, "sandbox", "delete", "--label", "suite="+name)
		do(t, c, "drive", "delete", "--label", "suite="+name)
		do(t, c, "drive", "delete", name)
	})
	return p
}

func (p overlayProject) create(sandbox string, args ...string) []string {
	return append([]string{"sandbox", "create", sandbox, "--memory", "256", "--label", "suite=" + p.name}, args...)
}

// start creates a sandbox with an overlay at /app, and returns its name. from follows the drive's name.
func (p overlayProject) start(suffix, from string, args ...string) string {
	p.Helper()
	sandbox := p.name + "-" + suffix
	do(p, p.c, p.create(sandbox, append(args, "--drive-overlay", p.name+from+"=/app")...)...)
	return sandbox
}

func (p overlayProject) run(sandbox, script string) string {
	p.Helper()
	return do(p, p.c, "sandbox", "exec", sandbox, "set -e; cd /app; "+script)
}

func (p overlayProject) want(sandbox, script, output string) {
	p.Helper()
	wantOutput(p.T, p.c, sandbox, "cd /app; "+script, output)
}

// inDrive runs a script in a new mount of a drive.
func (p overlayProject) inDrive(drive, script string) string {
	p.Helper()
	reader := p.name + "-reader"
	do(p, p.c, p.create(reader, "--drive", drive+"=/app")...)
	defer do(p, p.c, "sandbox", "delete", reader)
	return p.run(reader, script)
}

// commit fails unless the fork then equals the overlay.
func (p overlayProject) commit(sandbox string, args ...string) {
	p.Helper()
	fork := read[struct{ Fork string }](p, p.c, append([]string{"sandbox", "commit", sandbox}, args...)...).Fork
	if got, want := p.inDrive(fork, describeTree), p.run(sandbox, describeTree); got != want {
		p.Fatalf("drive %s has\n%s\nbut the overlay has\n%s", fork, got, want)
	}
}

func (p overlayProject) wantBases(n int) {
	p.Helper()
	if list := do(p, p.c, "drive", "snapshots", p.name); strings.Count(list, "overlay-") != n {
		p.Errorf("want %d bases:\n%s", n, list)
	}
}

func (p overlayProject) wantDiscarded(sandbox string, want bool, args ...string) {
	p.Helper()
	r := p.c.Run(append([]string{"sandbox", "delete", sandbox}, args...)...)
	if r.Code != 0 || strings.Contains(r.Stderr, "discarded the uncommitted changes") != want {
		p.Errorf("want a warning: %v; got %v", want, r)
	}
}

func (p overlayProject) awaitRestart(sandbox string) {
	p.Helper()
	p.c.Eventually("the restart of "+sandbox, func() bool { return p.c.Run("sandbox", "exec", sandbox, "test ! -e /old -a -e /app/src").Code == 0 })
}

// permit lets the project's sandboxes only read a path of its drive.
func (p overlayProject) permit(path string) {
	b := bl{t: p.T, env: read[map[string]string](p, p.c, "env")}
	b.ask("PUT", b.env["BL_API_URL"]+"/drives/"+p.name,
		`{"metadata": {}, "spec": {"permissions": [{"labels": {"suite": "`+p.name+`"}, "mode": "read", "path": "`+path+`"}]}}`, nil)
}

// hasLostChanges reports whether an event of a sandbox says so.
func (p overlayProject) hasLostChanges(sandbox string) bool {
	b := bl{t: p.T, env: read[map[string]string](p, p.c, "env")}
	var found struct{ Events json.RawMessage }
	b.ask("GET", b.env["BL_API_URL"]+"/sandboxes/"+sandbox, "", &found)
	return strings.Contains(string(found.Events), "changes of its overlay were lost")
}

func overlayCommits(t *testing.T, c *cluster.Cluster) {
	p := newOverlayProject(t, c, "ledger")
	try := p.start("try", "@v1")
	p.want(try, "echo more >>link; cat src/a; stat -c %u:%g private; stat -c %i src/a .gitignore | awk '$1 < 2^53' | wc -l", "one more 1000:1001 2")
	p.run(try, "mv src/deep moved; mkdir deps; echo x >deps/x; chmod 600 .gitignore; ln -s moved/b symlink; seq 100000 >large")
	p.want(p.name, "cat src/a; ls", "one link private src")
	refuses(t, c, "no drive", "drive", "get", try)
	refuses(t, c, "already exists", "sandbox", "commit", try, "--as", p.name)

	do(t, c, "sandbox", "commit", try, "--gitignore")
	if diff := do(t, c, "drive", "diff", try); strings.Contains(diff, "deps") || !strings.Contains(diff, "/symlink") {
		t.Error(diff)
	}
	p.commit(try)
	p.run(p.name, "echo parent >>src/deep/b")
	do(t, c, "drive", "merge", try)
	p.want(p.name, "cat link moved/b", "one more two parent")
	p.run(try, "rm -r deps; echo later >new")
	refuses(t, c, "typo", "sandbox", "commit", try, "--as", try+"-2", "--path", "/typo")
	p.commit(try)

	p.inDrive(try, "echo theirs >foreign")
	p.run(try, "echo ours >new")
	refuses(t, c, "somebody else has changed", "sandbox", "commit", try)
	if got := p.inDrive(try, "cat foreign new"); got != "theirs\nlater\n" {
		t.Error(got)
	}
	p.commit(try, "--as", try+"-2")
	p.wantDiscarded(try, false)
	do(t, c, "drive", "delete", try)

	subtree := p.start("subtree", "@v1/src")
	p.want(subtree, "echo three >c; ls", "a c deep")
	do(t, c, "sandbox", "commit", subtree)
	if diff := do(t, c, "drive", "diff", subtree); diff != "A /src/c\n" {
		t.Error(diff)
	}
	p.run(subtree, "rm c")
	p.wantDiscarded(subtree, true)
	for _, drive := range []string{p.name, try + "-2"} { // their blocks were written by staging forks that are gone
		if got := p.inDrive(drive, "seq 100000 | cmp - large && echo same"); got != "same\n" {
			t.Error(got)
		}
	}
	refuses(t, c, "has no overlay", "sandbox", "commit", p.name)
}

func (in installation) overlayBases(t *testing.T, c *cluster.Cluster) {
	p := newOverlayProject(t, c, "atlas")
	first, second := p.start("first", ""), p.start("second", "", "--overlay-warm", "--overlay-size", "32M")
	p.wantBases(1)
	p.run(p.name, "echo newer >src/a")
	p.run(p.name, `python3 -c 'import os; os.setxattr("link", "user.note", b"kept")'`)
	third := p.start("third", "")
	p.want(third, `python3 -c 'import os; print(os.getxattr("link", "user.note").decode())'`, "kept")
	p.wantBases(2)
	p.run(first, "echo private >src/a")
	p.want(second, "cat src/a; head -c 40M /dev/zero 2>&1 >big | grep -o 'No space'; rm big", "one No space")
	p.want(third, "cat src/a", "newer")
	p.wantDiscarded(first, true)
	p.wantDiscarded(third, false)
	p.wantBases(1)

	p.run(second, "echo kept >mine; touch /old")
	p.permit("/src")
	if r := c.Run("sandbox", "exec", second, "cat /app/link", "--timeout", "1s"); r.Code == 0 {
		t.Error("the overlay outlasts its permission: ", r)
	}
	p.want(p.start("reader", "/src"), "cat a", "newer")
	for message, args := range map[string][]string{
		"permission denied":    {"--drive-overlay", "atlas=/app"},
		"may not change":       {"--drive-overlay", "atlas/src=/app", "--label", "agentdrive-overlay-commit=all"},
		"absent not found":     {"--drive-overlay", "absent=/app"},
		"no snapshot":          {"--drive-overlay", "atlas@absent/src=/app"},
		"has no directory":     {"--drive-overlay", "atlas/src/absent=/app"},
		"would hide system":    {"--drive-overlay", "atlas/src=/proc"},
		"one overlay":          {"--env", "AGENTDRIVE_OVERLAY=atlas/src=/a,atlas/src=/b"},
		"needs agentdrive-ove": {"--overlay-warm"},
	} {
		refuses(t, c, message, p.create("atlas-doomed", args...)...)
	}
	c.Eventually("the failure of "+second, func() bool { return slices.Contains(listSandboxes(t, c), named{second, "FAILED"}) })
	p.permit("/")
	p.awaitRestart(second)
	if in.losesLayers {
		p.want(second, "ls", "link private src")
	} else {
		p.want(second, "cat mine", "kept")
	}
	if said := p.hasLostChanges(second); said != in.losesLayers {
		t.Errorf("an event says that the changes were lost: %v", said)
	}
	do(t, c, "sandbox", "delete", second, "atlas-reader")
	p.wantBases(0)
}

func overlaySnapshots(t *testing.T, c *cluster.Cluster) {
	p := newOverlayProject(t, c, "journal")
	for suffix, args := range map[string][]string{"disk": nil, "volume": {"--storage", "64M"}} {
		try := p.start(suffix, "", args...)
		p.run(try, "echo more >>link; mv src/deep moved; rm -r private; chmod 600 .gitignore")
		p.commit(try)
		saved := p.run(try, describeTree)
		do(t, c, "sandbox", "snapshot", try, "good")
		p.run(try, "echo bad >src/a")
		do(t, c, "sandbox", "archive", try)
		do(t, c, "sandbox", "unarchive", try)
		p.want(try, "cat link; cat link", "bad bad") // the second use revalidates what the first has found by a file handle
		p.commit(try)
		do(t, c, "sandbox", "restore", try+"@good")
		refuses(t, c, "already exists", "sandbox", "commit", try)
		p.commit(try, "--as", try+"-restored")
		do(t, c, "sandbox", "delete", try)
		do(t, c, "sandbox", "fork", try+"@good", try+"-copy")
		do(t, c, "sandbox", "delete", try+"@good")
		if got := p.run(try+"-copy", describeTree); got != saved {
			t.Errorf("the copy has\n%s\nbut the snapshot had\n%s", got, saved)
		}
		p.want(try+"-copy", "echo again >>src/a; cat link", "one more again")
		p.commit(try + "-copy")
		do(t, c, "sandbox", "delete", try+"-copy")
	}
	c.Eventually("the end of the bases", func() bool { return !strings.Contains(do(t, c, "drive", "snapshots", p.name), "overlay-") })
}

func overlayCommitsAtEnd(t *testing.T, c *cluster.Cluster) {
	p := newOverlayProject(t, c, "draft")
	create := func(sandbox string) (fork string) {
		return read[struct {
			Fork string `json:"commit_to"`
		}](t, c, p.create(sandbox, "--env", "AGENTDRIVE_OVERLAY=draft=/app", "--env", "AGENTDRIVE_OVERLAY_COMMIT=gitignore", "--env", "AGENTDRIVE_OVERLAY_KEEP=1h")...).Fork
	}
	fork := create("draft-try")
	p.run("draft-try", "echo new >new; mkdir deps; touch deps/x")
	refuses(t, c, "could not commit", "sandbox", "archive", "draft-try")
	p.wantDiscarded("draft-try", false)
	if diff := do(t, c, "drive", "diff", fork); diff != "A /new\n" {
		t.Error(diff)
	}
	if got := do(t, c, "drive", "get", fork, "--json"); !strings.Contains(got, "expires_at") {
		t.Error(got)
	}

	do(t, c, "drive", "set", p.name, "--max-bytes", "1MiB")
	fork = create("draft-large")
	p.run("draft-large", "head -c 4M /dev/urandom >large")
	refuses(t, c, "quota", "sandbox", "commit", "draft-large")
	refuses(t, c, "no drive", "drive", "get", "draft-large")
	refuses(t, c, "--discard-overlay", "sandbox", "delete", "draft-large")
	p.wantDiscarded("draft-large", true, "--discard-overlay")
	refuses(t, c, "no drive", "drive", "get", fork)

	fork = create("draft-ignored")
	p.run("draft-ignored", "head -c 4M /dev/urandom >deps; echo new >new")
	p.wantDiscarded("draft-ignored", false)
	if diff := do(t, c, "drive", "diff", fork); diff != "A /new\n" {
		t.Error(diff)
	}

	orphan := p.start("orphan", "@v1", "--label", "agentdrive-overlay-commit=all")
	p.run(orphan, "echo new >new")
	do(t, c, "drive", "delete", p.name+"@v1", "--force")
	p.wantDiscarded(orphan, true)
}

// taskOverlays needs the job "script".
func taskOverlays(t *testing.T, c *cluster.Cluster) {
	p := newOverlayProject(t, c, "errands")
	request, err := json.Marshal(map[string]any{"tasks": []struct{}{{}, {}}, "env": map[string]string{
		"SCRIPT": "mkdir /app/own", "AGENTDRIVE_OVERLAY": "errands=/app", "AGENTDRIVE_OVERLAY_COMMIT": "true",
	}})
	must(t, err)
	do(t, c, "run", "job", "script", "--data", string(request))
	forks := read[struct{ Names []string }](t, c, "drive", "delete", "--label", "agentdrive-job=script", "--label", "agentdrive-task=1").Names
	if len(forks) != 1 {
		t.Fatal(forks)
	}
	for word := range strings.FieldsSeq(do(t, c, "drive", "list")) {
		if strings.HasPrefix(word, "errands-script-0-") {
			forks = append(forks, do(t, c, "drive", "diff", word))
			do(t, c, "drive", "delete", word)
		}
	}
	if len(forks) != 2 || !strings.HasPrefix(forks[1], "A /own") {
		t.Error(forks)
	}

	do(t, c, "drive", "set", p.name, "--max-bytes", "1MiB")
	tooLarge := strings.Replace(string(request), "mkdir /app/own", "head -c 4M /dev/urandom | dd of=/app/large", 1)
	if r := c.Run("run", "job", "script", "--data", tooLarge); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, "the overlay was not committed") {
		t.Error(r)
	}
	p.wantBases(0)
}

// baseDaemon returns the process that serves the bases of overlays.
func baseDaemon(t *testing.T, c *cluster.Cluster) int {
	for _, m := range read[cluster.Status](t, c, "status").Mounts {
		if m.Dir == "overlays" {
			return m.Pid
		}
	}
	t.Fatal("status shows no base")
	return 0
}

// overlayRecovery signals the daemons of a single host, and restarts that host.
func overlayRecovery(t *testing.T, c *cluster.Cluster) {
	p := newOverlayProject(t, c, "harbour")
	sandboxes := []string{p.start("disk", ""), p.start("volume", "", "--storage", "64M")}
	each := func(script string) {
		for _, s := range sandboxes {
			p.run(s, script)
		}
	}
	kill := func(pid int) {
		must(t, syscall.Kill(pid, syscall.SIGKILL))
		c.Gone(pid)
	}
	each("echo 1 >>link; touch /old")
	kill(read[cluster.Status](t, c, "status").ControlPlane.Pid)
	each("echo 2 >>link; test -e /old")
	kill(baseDaemon(t, c))
	each("cat src/deep/b >>link; test -e /old")

	c.KillWithHolder(baseDaemon(t, c))
	p.awaitRestart(sandboxes[0])
	p.run(sandboxes[0], "touch /old")
	do(t, c, "down")
	if mounts, err := os.ReadFile("/proc/mounts"); err != nil || strings.Contains(string(mounts), filepath.Join(c.Data, "overlays")) {
		t.Errorf("%v: `down` has left mounts:\n%s", err, mounts)
	}
	c.Up()
	for _, s := range sandboxes {
		c.Eventually("the restart of "+s, func() bool { return c.Run("sandbox", "exec", s, "cat /app/src/a").Stdout == "one\n1\n2\ntwo\n" })
		p.commit(s)
	}
	do(t, c, append([]string{"sandbox", "delete"}, sandboxes...)...)
	if left, err := filepath.Glob(filepath.Join(c.Data, "overlays", "*", "*")); err != nil || len(left) > 0 {
		t.Error(left, err)
	}
}
