package e2e

import (
	"fmt"
	"os"
	"path/filepath"

	"agentdrive/bench/cluster"
)

// randomUpload is a `cp` of one large file and many small ones, some of which replace older files.
type randomUpload struct {
	*randomRun
	drive    *randomDrive
	source   string
	old, new map[string]treeEntry
	result   chan cluster.Result // has the result once the command has ended
}

// startUpload slows the drive down, so that the commands strike before the upload ends.
func startUpload(r *randomRun, d *randomDrive) randomProgram {
	u := &randomUpload{randomRun: r, drive: d, source: r.t.TempDir(), result: make(chan cluster.Result, 1)}
	u.rewrite(2<<20, 2)
	r.do(u.command()...)
	u.rewrite(len(r.interruptions)*7<<20+r.IntN(4<<20), 1)
	r.do("drive", "set", d.name, "--max-bandwidth", "3M")
	go func() { u.result <- r.c.Run(u.command()...) }()
	return u
}

func (u *randomUpload) command() []string {
	return []string{"cp", "-r", u.source, u.drive.name + ":" + programDir}
}

// rewrite gives new contents to one in oneIn files of the source.
func (u *randomUpload) rewrite(largeSize, oneIn int) {
	for i := range 20 {
		size := u.IntN(50<<10) >> (i % 2 * 4) // files of up to 4 KiB replace others without a sync
		if i == 0 {
			size = largeSize
		}
		if u.IntN(oneIn) == 0 {
			noError(u.t, os.WriteFile(filepath.Join(u.source, fmt.Sprint("file", i)), u.newBytes(size), 0o644))
		}
	}
	u.old, u.new = u.new, readTree(u.t, u.source)
}

func (u *randomUpload) advance() {
	before := u.bytesOf(u.drive)
	u.c.Eventually("progress of the upload", func() bool { return len(u.result) > 0 || u.bytesOf(u.drive) > before+2<<20 })
}

// expectation accepts each file as it was before the upload, or as it is afterwards.
func (u *randomUpload) expectation() func(string) {
	return func(dir string) {
		u.t.Helper()
		got := readTree(u.t, dir)
		for _, path := range differingPaths(got, u.old) {
			if got[path] != u.new[path] {
				u.t.Fatalf("%s%s:\n got %+v\nwant %+v\n  or %+v", dir, path, got[path], u.old[path], u.new[path])
			}
		}
	}
}

func (u *randomUpload) finish() {
	u.do("drive", "set", u.drive.name, "--max-bandwidth", "none")
	if result := <-u.result; result.Code != 0 {
		u.t.Fatal(result)
	}
	u.complete()
}

// complete repeats the command, because a rollback or a shortage may have left older files.
func (u *randomUpload) complete() {
	dir := choose(u.randomRun, u.drive.mounts[:]) + programDir
	u.expectation()(dir)
	u.do(u.command()...)
	wantEqualTrees(u.t, dir, u.source)
}

func (u *randomUpload) runShort(start func() func()) {
	u.rewrite(1<<20+1, 2)
	relieve := start()
	result := u.c.Run(u.command()...)
	u.t.Log(result)
	relieve()
	if result.Code == 0 {
		wantEqualTrees(u.t, u.drive.mounts[0]+programDir, u.source)
	}
	u.complete()
}
