package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

var randomActions = []randomAction{
	{"undo a turn", (*randomRun).undoTurn},
	{"undo and redo several turns", (*randomRun).undoTurns},
	{"restore", (*randomRun).restoreEntry},
	{"roll back", (*randomRun).rollBack},
	{"diff and delete a snapshot", (*randomRun).diffSnapshot},
	{"merge and update", (*randomRun).mergeFork},
	{"merge one path", (*randomRun).mergePath},
	{"merge a reinstall", (*randomRun).mergeReinstall},
	{"resolve a conflict", (*randomRun).resolveConflict},
	{"copy between relatives", (*randomRun).copyBetweenRelatives},
	{"make a git branch", (*randomRun).branchFork},
	{"go on in a fork", (*randomRun).switchToFork},
	{"move", (*randomRun).moveDrive},
	{"back up", (*randomRun).backUp},
	{"interrupt an upload", func(r *randomRun, d *randomDrive) { r.interrupt(d, true, startUpload) }},
	{"interrupt a database", func(r *randomRun, d *randomDrive) { r.interrupt(d, true, startDatabase) }},
}

// answerOf runs a command with --json.
func answerOf[T any](r *randomRun, args ...string) (answer T) {
	r.t.Helper()
	noError(r.t, json.Unmarshal([]byte(r.do(append(args, "--json")...)), &answer))
	return answer
}

type logEntry struct{ ID, Actor string }

// newestEntry returns the first line of the log of a path.
func (r *randomRun) newestEntry(d *randomDrive, path string) logEntry {
	return answerOf[struct{ Changes []logEntry }](r, "drive", "log", d.name, path, "--limit", "1").Changes[0]
}

// undoFrom undoes what one mount has done since the start of a turn.
func (r *randomRun) undoFrom(d *randomDrive, start logEntry, flags ...string) {
	r.doUnderFault(d, append([]string{"drive", "undo", d.name, "--by", start.Actor, "--since", start.ID}, flags...)...)
}

// noteEntry saves the present state under the newest ID, as a program does after each turn of an agent.
func (r *randomRun) noteEntry(d *randomDrive) savedState {
	s := savedState{r.newestEntry(d, "/").ID, r.copyOf(d.plain)}
	d.entries = append(d.entries, s)
	return s
}

// undoTurn undoes one mount, while the other mount works in another zone.
func (r *randomRun) undoTurn(d *randomDrive) {
	mount, zone := r.IntN(2), shuffled(r, zones)
	r.work(d)
	before := r.noteEntry(d)
	first := r.turn(d, mount, zone[0])
	r.turn(d, 1-mount, zone[1])
	r.turn(d, mount, zone[0])
	start, after := r.newestEntry(d, first), r.copyOf(d.plain)
	r.undoFrom(d, start, "--dry-run")
	r.check(d)
	r.undoFrom(d, start, "--path", choose(r, []string{"/", zone[0]}))
	r.expect(d, zone[0], before.plain)
	r.turn(d, 1-mount, zone[1])
	r.doUnderFault(d, "drive", "redo", d.name)
	r.expect(d, zone[0], after)
}

// undoTurns goes back through turns that have changed the same files, and some of the way forward again.
func (r *randomRun) undoTurns(d *randomDrive) {
	zone := choose(r, zones)
	r.work(d)
	states := []savedState{r.noteEntry(d)}
	var starts []logEntry
	for range 3 {
		starts = append(starts, r.newestEntry(d, r.turn(d, r.IntN(2), zone)))
		states = append(states, r.noteEntry(d))
	}
	for i, start := range slices.Backward(starts) {
		r.undoFrom(d, start, "--until", states[choose(r, []int{i + 1, len(starts)})].name)
		r.expect(d, "/", states[i].plain)
	}
	for _, s := range states[1 : 2+r.IntN(len(starts))] {
		r.doUnderFault(d, "drive", "redo", d.name)
		r.expect(d, "/", s.plain)
	}
}

func (r *randomRun) restoreEntry(d *randomDrive) {
	zone, mount := choose(r, zones), r.IntN(2)
	r.turn(d, mount, zone)
	last := r.noteEntry(d)
	r.turn(d, mount, zone)
	before := r.copyOf(d.plain)
	for _, s := range []savedState{last, choose(r, d.entries)} {
		path := choose(r, []string{"/", zone})
		r.doUnderFault(d, "drive", "restore", d.name, path, "--at", s.name)
		r.expect(d, path, s.plain)
		r.doUnderFault(d, "drive", "redo", d.name)
		r.expect(d, "/", before)
	}
}

// anySnapshot takes a snapshot between two turns, and returns that snapshot or an older one.
func (r *randomRun) anySnapshot(d *randomDrive) savedState {
	r.work(d)
	s := savedState{r.newName("snapshot"), r.copyOf(d.plain)}
	r.doUnderFault(d, "drive", "snapshot", d.name, s.name)
	d.snapshots = append(d.snapshots, s)
	r.work(d)
	return choose(r, d.snapshots)
}

func (r *randomRun) rollBack(d *randomDrive) {
	s := r.anySnapshot(d)
	before := r.copyOf(d.plain)
	r.doUnderFault(d, "drive", "rollback", d.name, "--at", s.name)
	r.expect(d, "/", s.plain)
	if r.IntN(2) == 0 {
		r.do("drive", "undo", d.name, "--by", "rollback/"+s.name, "--since", r.newestEntry(d, "/").ID)
		r.expect(d, "/", before)
	}
}

func (r *randomRun) diffSnapshot(d *randomDrive) {
	s := r.anySnapshot(d)
	version := d.name + "@" + s.name
	r.wantDiff(version, s.plain, d.plain)
	r.checkNewMount(version, s.plain)
	r.do("drive", "delete", version)
	d.snapshots = slices.DeleteFunc(d.snapshots, func(other savedState) bool { return other == s })
	if listed := answerOf[struct{ Snapshots []struct{ Name string } }](r, "drive", "snapshots", d.name); len(listed.Snapshots) != len(d.snapshots) {
		r.t.Fatalf("the snapshots are %v, want %v", listed, d.snapshots)
	}
}

// wantDiff checks that a diff names each path that differs between two plain directories, or a renamed directory above that path.
func (r *randomRun) wantDiff(version, from, to string) {
	type change struct {
		Path    string
		OldPath string `json:"old_path"`
	}
	changes := answerOf[struct{ Changes []change }](r, "drive", "diff", version).Changes
	before, after := readTree(r.t, from), readTree(r.t, to)
	for _, path := range differingPaths(before, after) {
		namesPath := func(c change) bool {
			return c.Path == path || c.OldPath != "" && (strings.HasPrefix(path, c.Path+"/") || strings.HasPrefix(path+"/", c.OldPath+"/"))
		}
		if before[path].pathState != after[path].pathState && !slices.ContainsFunc(changes, namesPath) {
			r.t.Fatalf("the diff lacks %q: %v", path, changes)
		}
	}
}

func (r *randomRun) forkOf(d *randomDrive) *randomDrive {
	r.work(d)
	name := r.newName("fork")
	r.doUnderFault(d, "drive", "fork", d.name, name)
	return r.open(name, d.plain)
}

// mergeFork lets a fork and its parent exchange their work several times.
func (r *randomRun) mergeFork(d *randomDrive) {
	fork := r.forkOf(d)
	for range 3 {
		zone := shuffled(r, zones)
		r.turn(fork, r.IntN(2), zone[0])
		r.wantDiff(fork.name, d.plain, fork.plain)
		r.turn(d, r.IntN(2), zone[1])
		if r.IntN(3) == 0 {
			r.do("drive", "merge", fork.name, "--exclude", zone[0])
			r.check(d)
		}
		for _, command := range shuffled(r, []string{"merge", "update"}) {
			r.doUnderFault(d, "drive", command, fork.name)
			if command == "merge" {
				r.expect(d, zone[0], fork.plain)
			} else {
				r.expect(fork, zone[1], d.plain)
			}
		}
	}
	r.discard(fork)
}

// mergePath takes one zone of a fork, and deletes the fork. The drive must keep the data, and a move must take it along.
func (r *randomRun) mergePath(d *randomDrive) {
	fork, zone := r.forkOf(d), shuffled(r, zones)
	for i, z := range zone {
		r.turn(fork, i, z)
	}
	large := zone[0] + r.newName("/large")
	text := strings.Repeat(large, 20_000) // too much to be inline
	write(r.t, fork.plain+large, text)
	write(r.t, fork.mounts[0]+large, text)
	r.doUnderFault(d, "drive", "merge", fork.name, "--path", zone[0])
	r.discard(fork)
	r.expect(d, zone[0], fork.plain)
	r.moveDrive(d)
	r.checkNewMount(d.name, d.plain)
	r.c.WaitFor("healthy")
	r.do("fsck")
}

// mergeReinstall merges a fork that has written the files of a zone again, and then deletes the fork.
func (r *randomRun) mergeReinstall(d *randomDrive) {
	fork, zone := r.forkOf(d), choose(r, zones)
	entries := readTree(r.t, fork.plain+zone)
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		if e := entries[name]; e.Mode.IsRegular() && e.Links == 1 {
			p := fork.mounts[0] + zone + name
			if r.IntN(2) == 0 {
				noError(r.t, writeWith(p, os.O_TRUNC, 0, []byte(read(r.t, p))))
			} else {
				must(r.t, "", "cp", "-a", "--reflink=never", "--remove-destination", fork.plain+zone+name, p)
			}
		}
	}
	r.check(fork)
	r.turn(fork, 1, zone)
	r.doUnderFault(d, "drive", "merge", fork.name)
	r.discard(fork)
	r.expect(d, zone, fork.plain)
	r.checkNewMount(d.name, d.plain)
}

// resolveConflict also undoes the merge.
func (r *randomRun) resolveConflict(d *randomDrive) {
	const disputed = "/.env"
	fork, zone := r.forkOf(d), choose(r, zones)
	r.turn(fork, 0, zone)
	for _, side := range []*randomDrive{d, fork} {
		text := r.newName("KEY=")
		write(r.t, side.plain+disputed, text)
		write(r.t, side.mounts[0]+disputed, text)
	}
	before := r.copyOf(d.plain)
	wantFailure(r.t, r.c.Run("drive", "merge", fork.name), "conflict")
	r.check(d)
	winner := choose(r, []string{"--ours", "--theirs"})
	r.do("drive", "merge", fork.name, winner)
	if winner == "--theirs" {
		zone = "/"
	}
	r.expect(d, zone, fork.plain)
	r.discard(fork)
	r.do("drive", "undo", d.name, "--by", "merge/"+fork.name)
	r.expect(d, "/", before)
}

// copyBetweenRelatives copies the largest files of a fork, a snapshot and the drive itself. The copies outlive the fork.
func (r *randomRun) copyBetweenRelatives(d *randomDrive) {
	fork := r.forkOf(d)
	s := r.anySnapshot(fork)
	r.work(d)
	r.copyLargest(d.name, d.plain, fork)
	r.copyLargest(d.name, d.plain, d)
	r.work(fork)
	r.copyLargest(fork.name, fork.plain, d)
	r.copyLargest(fork.name+"@"+s.name, s.plain, d)
	r.check(fork)
	r.discard(fork)
}

func (r *randomRun) copyLargest(version, plain string, to *randomDrive) {
	tree := readTree(r.t, plain)
	paths := shuffled(r, slices.Sorted(maps.Keys(tree)))
	slices.SortStableFunc(paths, func(a, b string) int { return tree[b].Size - tree[a].Size })
	for _, path := range paths[:2] {
		if tree[path].Mode.IsRegular() {
			name := filepath.Join(choose(r, zones), r.newName("copy"))
			r.doUnderFault(to, "cp", version+":"+path, to.name+":"+name)
			must(r.t, "", "cp", "--preserve=mode", plain+path, to.plain+name)
		}
	}
}

// switchToFork deletes the drive, so that the later actions work on a chain of forks.
func (r *randomRun) switchToFork(d *randomDrive) {
	s, name := r.anySnapshot(d), r.newName("fork")
	r.doUnderFault(d, "drive", "fork", d.name, name, "--at", s.name)
	r.discard(d)
	r.drive = r.open(name, s.plain)
	if listed := answerOf[struct{ Drives []struct{ Name string } }](r, "drive", "list"); len(listed.Drives) != 1 || listed.Drives[0].Name != name {
		r.t.Fatalf("the drives are %v, want only %s", listed, name)
	}
}

func (r *randomRun) moveDrive(d *randomDrive) {
	r.work(d)
	r.moveFamily(d)
}

func (r *randomRun) moveFamily(d *randomDrive) {
	other := 3 - r.groupOf(d)
	r.c.WaitFor("healthy") // a move is refused while a server is down
	r.do("drive", "move", d.name, "--group", fmt.Sprint(other))
}

func (r *randomRun) backUp(d *randomDrive) {
	s, dest, name := r.anySnapshot(d), filepath.Join(r.c.Root, "backup"), r.newName("restored")
	r.do("backup", dest)
	r.do("restore", dest, "--drive", d.name+"@"+s.name, "--to", name)
	r.checkNewMount(name, s.plain)
	r.do("drive", "delete", name)
}
