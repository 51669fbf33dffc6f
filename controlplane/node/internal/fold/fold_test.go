//go:build linux

package fold

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

var (
	everything = meta.MergeOptions{}
	gitignore  = meta.MergeOptions{Gitignore: true}
)

func project(f *fixture, dir string) {
	f.write(dir, gitignoreName, "node_modules/\nlogs/\n")
	f.write(dir, "src/a", "1\n2\n3\n")
	f.write(dir, "src/b", "4\n5\n6\n")
	f.write(dir, "big", strings.Repeat("x", 3<<20))
	for _, name := range []string{"HEAD", "index", "objects/1", "refs/main", "logs/HEAD"} {
		f.write(dir, ".git/"+name, name)
	}
}

// awaitTick returns when earlier changes are old enough for stamps.
func awaitTick() {
	var coarse unix.Timespec
	for now := time.Now().UnixNano(); coarse.Nano() <= now; time.Sleep(time.Millisecond) {
		unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &coarse)
	}
}

func (f *fixture) writeAt(name, text string, offset int64) {
	file, err := openFile(f.overlay+"/"+name, os.O_WRONLY|os.O_CREATE)
	f.ok(err)
	defer file.Close()
	_, err = file.WriteAt([]byte(text), offset)
	f.ok(err)
}

// inlineBytes counts the bytes of a file that are in no block, because they come from small writes.
func (f *fixture) inlineBytes(drive, name string) (n int) {
	c := f.open(drive)
	tree := pathfs.New(c, pathfs.Options{})
	defer tree.Release()
	attr, err := tree.Resolve(f.Context(), name)
	f.ok(err)
	for at := uint64(0); at < attr.Size; at += pieceSize {
		plan, err := c.Exec(core.ReadFile{Ino: tree.Open(attr.Ino).Ino(), Off: at, Len: pieceSize, Direct: true})
		f.ok(err)
		for _, p := range plan.(*core.FilePlan).Pieces {
			n += len(p.Data)
		}
	}
	return n
}

func TestMergeFollowsCommittedRenames(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "", project)
	f.ok(os.Mkdir(f.overlay+"/node_modules", 0o755))
	f.ok(os.Rename(f.overlay+"/src", f.overlay+"/node_modules/src"))
	if result, _ := f.commit(gitignore); result.Skipped != 1 {
		t.Errorf("skipped %d directories", result.Skipped)
	}
	f.ok(os.Rename(f.overlay+"/node_modules/src", f.overlay+"/lib"))
	f.commit(gitignore)
	f.ok(os.Rename(f.overlay+"/lib/b", f.overlay+"/c"))
	f.write(f.overlay, "c", "4\n5\n6\n7\n")
	f.commit(everything)
	f.wantCommitted()

	f.inMount("parent", func(dir string) {
		f.write(dir, "src/a", "0\n")
		f.write(dir, "src/b", "3\n4\n5\n6\n")
	})
	reply, err := f.admin.Merge(t.Context(), "fork", "", false)
	if err != nil || !reply.Applied {
		t.Fatalf("%+v, %v", reply, err)
	}
	for path, want := range map[string]string{"/lib/a": "0\n", "/c": "3\n4\n5\n6\n7\n"} {
		if got, err := f.admin.ReadFile(t.Context(), "parent", false, []byte(path)); string(got) != want {
			t.Errorf("%s has %q, %v", path, got, err)
		}
	}
	f.commit(everything) // that merge has not changed the fork
}

func TestOnlyDifferencesAreWritten(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "", project)
	f.writeAt("big", "y", 2<<20)
	f.writeAt("sparse", "z", 1<<30)
	f.ok(os.Truncate(f.overlay+"/sparse", 2<<30))
	f.ok(os.Chmod(f.overlay+"/src/a", 0o600))
	awaitTick()
	if _, reply := f.commit(everything); reply.Added != 1 || reply.Modified != 2 {
		t.Errorf("%+v", reply)
	}
	f.inMount("fork", func(dir string) {
		if st := f.stat(dir + "/sparse"); st.Size != 2<<30 || st.Blocks > 8 {
			t.Errorf("the sparse file has %d bytes in %d blocks", st.Size, st.Blocks)
		}
	})
	if written := f.inlineBytes("fork", "big"); written != blockSize {
		t.Errorf("one byte was written as %d inline bytes", written)
	}

	f.inMount("stage", func(dir string) { f.ok(os.Chmod(dir+"/big", 0o400)) })
	if _, reply := f.commit(everything); reply.Modified != 1 {
		t.Errorf("a file with a stamp was compared: %+v", reply)
	}
	f.ok(os.WriteFile(f.job.Layer+"/stamps", []byte("damaged"), 0o600))
	if _, reply := f.commit(everything); reply.Modified != 1 || reply.Added+reply.Removed != 0 {
		t.Errorf("without stamps: %+v", reply)
	}
}

func TestStoresThroughMapping(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "", project)
	f.write(f.overlay, "src/a", "stamped")
	awaitTick()
	f.commit(everything)
	file, err := openFile(f.overlay+"/src/a", os.O_RDWR)
	f.ok(err)
	mapping, err := unix.Mmap(int(file.Fd()), 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	f.ok(err)
	f.ok(file.Close())
	for _, isMapped := range []bool{true, true, false} {
		mapping[0]++
		if !isMapped {
			f.ok(unix.Munmap(mapping))
		}
		awaitTick()
		if result, _ := f.commit(everything); result.OpenForWriting != isMapped {
			t.Errorf("mapped is %v, but the result is %+v", isMapped, result)
		}
		f.wantCommitted()
	}
}

func TestUnitsAreNotSkipped(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "", project)
	f.write(f.overlay, ".git/logs/HEAD", "moved")
	f.write(f.overlay, "keep/"+gitignoreName, "!logs/\n")
	f.write(f.overlay, "keep/logs/1", "kept")
	f.commit(gitignore)
	f.wantCommitted()
	f.write(f.overlay, "db/.merge-units", "table logs\n")
	f.write(f.overlay, "db/table", "1")
	f.write(f.overlay, "db/logs/1", "1")
	if result, _ := f.commit(gitignore); result.Skipped != 0 {
		t.Errorf("skipped a part of a unit")
	}
}

func TestDeepPaths(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "", project)
	dir, err := os.Open(f.overlay)
	f.ok(err)
	deepen := func() {
		for range 20 {
			name := strings.Repeat("d", 250)
			f.ok(os.Mkdir(in(dir, name), 0o755))
			below, err := os.Open(in(dir, name))
			f.ok(err)
			f.ok(dir.Close())
			dir = below
		}
	}
	defer func() { dir.Close() }()
	deepen()
	f.write(in(dir, ""), "file", "deep")
	f.commit(everything)
	f.wantCommitted()
	deepen()
	if _, err := f.fold(t.Context(), everything); !errs.Is(err, errs.Invalid) {
		t.Errorf("a path of 10,000 bytes: %v", err)
	}
}

func TestQuota(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "", project)
	d, err := f.admin.Fork(t.Context(), "fork", "limited")
	f.ok(err)
	f.ok(f.admin.Leader(t.Context(), d.Group, meta.CallSetQuota, &meta.QuotaCall{Group: d.Group, Drive: d.ID, MaxBytes: new(uint64(4 << 20))}, new(meta.Empty)))
	f.job.Stage = f.open("limited")
	f.write(f.overlay, "more", strings.Repeat("y", 3<<20))
	if _, err := f.fold(t.Context(), everything); !errs.Is(err, errs.Quota) {
		t.Fatalf("beyond the quota: %v", err)
	}
	f.ok(os.Remove(f.overlay + "/big"))
	_, err = f.fold(t.Context(), everything)
	f.ok(err)
	f.wantEqual(f.readDrive("limited"), f.read(f.overlay))
}

func TestRefusalAndUndo(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "", project)
	history := f.admin.Timeline("fork")
	f.ok(history.SetKeep(t.Context(), time.Hour))
	f.write(f.overlay, "src/a", "first")
	f.commit(everything)
	f.inMount("fork", func(dir string) {
		f.write(dir, ".git/index.lock", "refreshed")
		f.ok(os.Rename(dir+"/.git/index.lock", dir+"/.git/index"))
	})
	_, err := f.admin.CreateSnapshot(t.Context(), "fork", "s", "")
	f.ok(err)
	f.write(f.overlay, "src/a", "second")
	f.commit(everything)
	f.wantCommitted()

	reply, err := history.Revert(t.Context(), meta.RevertCall{Selection: meta.Selection{By: "agent", Path: "/src"}})
	if err != nil || !reply.Applied {
		t.Fatalf("%+v, %v", reply, err)
	}
	undone := f.readDrive("fork")
	if got, want := undone["/src/a"].content, f.digest(f.lower+"/src/a"); got != want {
		t.Errorf("after the undo, the file is %s, want %s", got, want)
	}
	for _, dryRun := range []bool{true, false} {
		if _, err := f.fastForward(everything, dryRun); !errs.Is(err, errs.Exist) {
			t.Errorf("with dryRun=%v: %v", dryRun, err)
		}
	}
	f.wantEqual(f.readDrive("fork"), undone)
}

// BenchmarkCommit reports the milliseconds of the commits beside a new node_modules of 10,000 files.
func BenchmarkCommit(b *testing.B) {
	install := func(f *fixture, dir string) {
		for i := range 10_000 {
			f.write(dir, fmt.Sprintf("node_modules/%d/%d", i/10, i), strings.Repeat("x", 100<<(i%9)))
		}
	}
	for b.Loop() {
		f := newFixture(b, "", project)
		measure := func(name string, step func()) {
			awaitTick()
			start := time.Now()
			step()
			b.ReportMetric(time.Since(start).Seconds()*1000, name+"-ms")
		}
		commit := func(name string, o meta.MergeOptions) {
			for _, file := range []string{"src/a", "src/b", "src/c"} {
				f.write(f.overlay, file, name)
			}
			measure(name+"-fold", func() {
				_, err := f.fold(context.Background(), o)
				f.ok(err)
			})
			measure(name+"-forward", func() {
				_, err := f.fastForward(o, false)
				f.ok(err)
			})
		}
		install(f, f.overlay)
		commit("ignored", gitignore)
		commit("all", everything)
		commit("again", everything)
		f.ok(os.Remove(f.job.Layer + "/stamps"))
		commit("unstamped", everything)
		f.ok(os.RemoveAll(f.overlay + "/node_modules"))
		commit("removed", everything)
		measure("mount", func() { f.inMount("parent", func(dir string) { install(f, dir) }) })
	}
}
