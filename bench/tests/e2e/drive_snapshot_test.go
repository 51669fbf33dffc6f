package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
)

const (
	makeWorkspace = `mkdir -p src/lib docs; seq 100 >src/main; seq 50000 >src/lib/long; echo a >docs/a; echo b >"docs/b c"; : >empty
		head -c 9000000 /dev/urandom >big; ln docs/a link; ln -s src/main symlink; setfattr -n user.k -v v src/main`
	editWorkspace = `sed -i s/^50$/fifty/ src/main; echo more >>src/lib/long; mv src/lib lib; rm "docs/b c" empty; chmod +x docs/a
		printf 'no newline' >"$(printf 'new\n\377')"; rm symlink; echo file >symlink; ln -s docs ref`
	overwriteBig = `dd if=/dev/urandom of=big bs=4k seek=300 count=9 conv=notrunc status=none`
)

// describeFiles returns all that a rollback restores.
func describeFiles(t *testing.T, dir string) string {
	t.Helper()
	return must(t, dir, "sh", "-ec", `{ find . -printf '%p %y %m %n %s %T@ %l\n'; find . -type f -exec md5sum {} + -exec getfattr -d {} +; } | sort`)
}

func wantText(t *testing.T, what, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s:\n%s\nwant:\n%s", what, got, want)
	}
}

func TestDriveRollback(t *testing.T) {
	cluster.Need(t, "setfattr")
	c := start(t, 1)
	a, b, subtree := c.Mount("demo", "a"), c.Mount("demo", "b"), c.Mount("demo", "src", "--path", "/src")
	must(t, a, "sh", "-ec", makeWorkspace)
	c.Do("drive", "snapshot", "demo", "before") // nothing was synced
	states := map[string]string{"before": describeFiles(t, a)}
	must(t, a, "sh", "-ec", editWorkspace+"; "+overwriteBig)
	c.Do("drive", "snapshot", "demo", "after")
	states["after"] = describeFiles(t, b)
	snapshot := c.Mount("demo@before", "snapshot")
	wantText(t, "the snapshot", describeFiles(t, snapshot), states["before"])

	for _, name := range []string{"before", "after", "before"} {
		write(t, a+"/src/open", "still readable")
		open, err := os.Open(a + "/src/open")
		noError(t, err)
		c.Do("drive", "rollback", "demo", "--at", name)
		wantText(t, "the writer's mount at "+name, describeFiles(t, a), states[name])
		wantText(t, "the reader's mount at "+name, describeFiles(t, b), states[name])
		wantText(t, "the subtree at "+name, describeFiles(t, subtree), describeFiles(t, a+"/src"))
		wantText(t, "the diff", c.Do("drive", "diff", "demo@"+name), "")
		text, err := io.ReadAll(open)
		noError(t, cmp.Or(err, open.Close()))
		wantText(t, "a removed file that is open", string(text), "still readable")
	}
	c.Do("fsck")

	for command, text := range map[string]string{
		"snapshot demo before":             "already has a snapshot",
		"snapshot demo a/b":                "cannot name a snapshot",
		"rollback demo":                    "needs --at",
		"rollback demo --at other":         "drive snapshots demo",
		"fork demo new --at other":         "has no snapshot",
		"fork demo new --at=":              "cannot name a snapshot",
		"delete demo@":                     "cannot name a snapshot",
		"delete demo@before":               "is mounted\n",
		"snapshot nope":                    "no drive",
		"fork demo demo":                   "exists",
		"fork demo a/b":                    "a/b",
		"merge demo":                       "is not a fork",
		"diff demo@before --path /nowhere": "neither version",
		"set demo@before --max-files 1":    "is a snapshot",
		"set demo --snapshot-keep 3":       "add --snapshot-every",
	} {
		r := c.Run(strings.Fields("drive " + command)...)
		wantFailure(t, r, text)
		if regexp.MustCompile(`^agentdrive: \S+: `).MatchString(r.Stderr) {
			t.Errorf("the error names a server or an operation: %v", r)
		}
	}
	wantFailure(t, c.Run("drive", "get", "new"), "no drive")

	t.Run("behind a stopped mount", func(t *testing.T) {
		c.Do("drive", "create", "stopped")
		dir := c.Mount("stopped", "stopped")
		pid := pidOf(t, c, dir)
		write(t, dir+"/late/file", "buffered")
		noError(t, unix.Kill(pid, unix.SIGSTOP))
		defer unix.Kill(pid, unix.SIGCONT)
		for _, command := range []string{"snapshot", "fork"} {
			wantFailure(t, c.Run("drive", command, "stopped", "late", "--timeout", "1s"), "late may still be created")
		}
	})
}

func TestDriveForkAndMerge(t *testing.T) {
	cluster.Need(t, "setfattr", "git", "python3")
	c := start(t, 1)
	parent := c.Mount("demo", "parent")
	must(t, parent, "sh", "-ec", makeWorkspace)
	c.Do("drive", "fork", "demo", "one")
	c.Do("drive", "fork", "demo", "two")
	one, two := c.Mount("one", "one"), c.Mount("two", "two")
	must(t, one, "sh", "-ec", editWorkspace)
	wantText(t, "a sibling", describeFiles(t, two), describeFiles(t, parent))
	wantText(t, "the diff", c.Do("drive", "diff", "one"), `M /docs/a
D /docs/b c
D /empty
R /src/lib/ -> /lib/
R /src/lib/long -> /lib/long (modified)
M /link
A "/new\n\xff"
A /ref
M /src/main
M /symlink
`)
	write(t, c.Root+"/patch", c.Do("drive", "diff", "one", "--patch"))
	must(t, c.Root, "sh", "-ec", `cp -r m/parent patched; cd patched; git apply ../patch; test -x docs/a; diff -r --no-dereference . ../m/one`)
	must(t, one, "sh", "-ec", overwriteBig)
	write(t, c.Root+"/patch", c.Do("drive", "diff", "demo", "one", "--patch", "--path", "big"))
	if try(c.Root+"/patched", "git", "apply", "../patch") == nil {
		t.Error("git accepts a patch that lacks a large file")
	}
	if got := c.Do("drive", "get", "two"); !strings.Contains(got, " 0 B own, 8.9 MiB shared") || !strings.Contains(got, " demo at ") {
		t.Errorf("an unchanged fork:\n%s", got)
	}

	wantFailure(t, c.Run("drive", "delete", "one"), "is mounted\n")
	write(t, parent+"/own", "parent")
	c.Do("drive", "merge", "one")
	must(t, c.Root, "diff", "-r", "--no-dereference", "--exclude=own", parent, one)
	must(t, two, "sh", "-ec", `echo two >src/main; echo two >added`)
	before := describeFiles(t, parent)
	if r := c.Run("drive", "merge", "two"); r.Code != 1 || r.Stdout != "conflict: /src/main (modified in demo, modified in two)\n" {
		t.Errorf("a conflict: %v", r)
	}
	c.Do("drive", "merge", "two", "--theirs", "--dry-run")
	c.Do("drive", "set", "demo", "--max-files", "3")
	wantFailure(t, c.Run("drive", "merge", "two", "--theirs"), `exceeds the quota of drive "demo" (3 files)`)
	wantText(t, "after three merges that did not apply", describeFiles(t, parent), before)
	c.Do("drive", "set", "demo", "--max-files", "none")
	c.Do("drive", "merge", "two", "--theirs")
	wantText(t, "merged files", must(t, parent, "cat", "src/main", "added", "own"), "two\ntwo\nparent")

	checkMergedContents(t, c)
	checkFilteredDiff(t, c)

	// The last fork has blocks of its deleted parent and of a deleted sibling, also after a restore.
	c.Do("drive", "fork", "demo", "last")
	want := describeFiles(t, parent)
	for drive, dir := range map[string]string{"demo": parent, "one": one, "two": two} {
		c.Do("umount", dir)
		c.Do("drive", "delete", drive)
	}
	c.Do("drive", "snapshot", "last", "s")
	last := c.Mount("last", "last")
	wantText(t, "a fork of a deleted drive", describeFiles(t, last), want)
	must(t, last, "rm", "-r", "big", "lib")
	c.Do("sync", last)
	c.Do("backup", c.Root+"/backup")
	restored := cluster.Start(t, cluster.Options{Bin: binary})
	restored.Do("restore", c.Root+"/backup")
	wantText(t, "a restored snapshot", describeFiles(t, restored.Mount("last@s", "s")), want)
	restored.Do("fsck")

	must(t, last, "find", ".", "-mindepth", "1", "-delete")
	c.Do("umount", last)
	c.Do("drive", "delete", "last@s")
	c.Eventually("no block in use", func() bool { return strings.Contains(c.Do("fsck", "--json"), `"blocks":0,`) })
}

// One thread appends through each mount in turn, without syncing. Every snapshot must cut
// that sequence at one point, between the start and the end of the command.
func TestSnapshotCutsAllMountsAtOnePoint(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	var files []*os.File
	for _, name := range []string{"a", "b", "c"} {
		f, err := os.Create(c.Mount("demo", name) + "/" + name)
		noError(t, err)
		defer f.Close()
		files = append(files, f)
	}
	var written atomic.Int64
	var stopped atomic.Bool
	var writer errgroup.Group
	writer.Go(func() (err error) {
		for i := 0; err == nil && !stopped.Load(); i++ {
			_, err = files[i%len(files)].WriteString("x")
			written.Add(1)
		}
		return err
	})
	var bounds [][2]int64
	for i := range 8 {
		before := written.Load()
		c.Do("drive", "snapshot", "demo", fmt.Sprint(i))
		bounds = append(bounds, [2]int64{before, written.Load() + 1})
	}
	stopped.Store(true)
	noError(t, writer.Wait())
	for i, bound := range bounds {
		dir := c.Mount(fmt.Sprint("demo@", i), fmt.Sprint(i))
		a, b, c := len(read(t, dir+"/a")), len(read(t, dir+"/b")), len(read(t, dir+"/c"))
		if n := int64(a + b + c); !slices.IsSorted([]int{c, b, a, c + 1}) || n < bound[0] || n > bound[1] {
			t.Errorf("snapshot %d has %d, %d and %d writes, want %v in all", i, a, b, c, bound)
		}
	}
}

func TestSnapshotSchedule(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	dir := c.Mount("demo", "a")
	c.Do("drive", "snapshot", "demo", "manual")
	c.Do("drive", "set", "demo", "--snapshot-every", "1s", "--snapshot-keep", "2")
	for round := 1; round <= 3; round++ {
		write(t, fmt.Sprint(dir, "/", round), "text")
		c.Eventually("a scheduled snapshot beside the manual one", func() bool {
			var list struct {
				Snapshots []struct {
					Name  string
					Bytes int
				}
			}
			noError(t, json.Unmarshal([]byte(c.Do("drive", "snapshots", "demo", "--json")), &list))
			s := list.Snapshots
			return len(s) <= 3 && s[0].Name == "manual" && s[len(s)-1].Bytes == 4*round
		})
	}
}
