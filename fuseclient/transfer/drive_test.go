package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func equalTimes(f *fixture) {
	f.write("v1/p=1.0.1 v1/same=x v2/p=1.0.2 v2/same=x")
	for _, name := range []string{"v1/p", "v1/same", "v2/p", "v2/same"} {
		f.ok(os.Chtimes(name, time.Time{}, time.Unix(499162500, 0)))
	}
	f.cp(&Job{}, "v1 /app")
	f.equal(f.cp(&Job{}, "v2 /app"), "copy p")
	f.equal(f.remote("/app"), "p=1.0.2 same=x")
	f.equal(f.cp(&Job{}, "/app v1"), "copy p")
	f.equal(f.cp(&Job{}, "v2/same /app"), "copy same")

	// An edit of the source that puts the time back.
	precise := time.Unix(499162500, 1)
	for _, text := range []string{"2.0.1", "2.0.2"} {
		f.write("v2/p=" + text)
		f.ok(os.Chtimes("v2/p", time.Time{}, precise))
		f.cp(&Job{}, "v2/p /app")
		f.cp(&Job{}, "/app out")
		f.equal(f.local("out"), "p="+text+" same=x")
	}
}

func TestUnchangedFilesAreNotRead(t *testing.T) {
	e := entry{mode: meta.ModeRegular, size: 1, mtime: 1, ctime: 1}
	old := e
	old.ctime++
	if !new(Job).hasContent(t.Context(), nil, fileCopy{entry: e, old: &old}) {
		t.Error("an unchanged file is copied")
	}
}

func checksum(f *fixture) {
	f.write("src/edited=1 src/touched=1 src/sparse=1")
	f.ok(os.Truncate("src/sparse", 4<<20))
	f.cp(&Job{}, "src /")
	f.cp(&Job{}, "/ out")
	f.equal(f.cp(&Job{Checksum: true}, "/ out"), "")
	for name, off := range map[string]int64{"out/edited": 0, "out/sparse": 3 << 20} {
		file, err := os.OpenFile(name, os.O_WRONLY, 0)
		f.ok(err)
		info, err := file.Stat()
		f.ok(err)
		_, err = file.WriteAt([]byte("2"), off)
		f.ok(errors.Join(err, file.Close(), os.Chtimes(name, time.Time{}, info.ModTime())))
	}
	f.equal(f.cp(&Job{Checksum: true}, "/ out"), "copy edited, copy sparse")
	f.equal(f.local("out"), f.local("src"))

	f.ok(os.Chtimes("out/touched", time.Time{}, time.Unix(1, 0)))
	j := &Job{Checksum: true}
	f.equal(fmt.Sprint(f.cp(j, "/ out"), " ", j.Bytes.Load()), "copy touched 0")
	f.equal(f.cp(&Job{}, "/ out"), "")
}

type writerFunc func([]byte) (int, error)

func (w writerFunc) Write(p []byte) (int, error) { return w(p) }

func growth(f *fixture) {
	s := f.other.Tree()
	defer s.Release()
	for off, want := range map[uint64]error{3: nil, 2: errChanged} {
		f.fill("log=one")
		attr, err := s.Resolve(f.Context(), "log")
		f.ok(err)
		var got bytes.Buffer
		err = f.drive.Cat(f.Context(), "/log", writerFunc(func(p []byte) (int, error) {
			f.ok(s.Open(attr.Ino).Write(f.Context(), []byte("two"), off))
			return got.Write(p)
		}))
		if !errors.Is(err, want) || got.String() != "one" {
			f.Errorf("a write at %d: %q, %v; want %v", off, &got, err, want)
		}
	}
}

func severalSources(f *fixture) {
	f.write("a/f=a a/skip=a b/f=b b/g=b file=1 x.log=1 outside/f=keep")
	f.cp(&Job{Exclude: f.patterns("/a/skip", "*.log")}, "a b/ file x.log /new/dir")
	f.equal(f.remote("/new/dir"), "a/f=a f=b file=1 g=b")

	changes, err := f.copy(&Job{}, "a/ b/ b/g /merged")
	f.equal(fmt.Sprint(changes, " ", err == ErrIncomplete), "copy f, copy g, copy skip, failed f, failed g true")
	f.equal(f.remote("/merged"), "f=a g=b skip=a")

	_, err = f.copy(&Job{}, "file b/g /merged/f")
	f.fails(err, errs.NotDir)
	_, err = f.copy(&Job{}, "file missing /other")
	f.fails(err, errs.NotExist)

	f.write("out/a>../outside out/other=keep out/merged/extra=1")
	changes, _ = f.copy(&Job{Delete: true}, "/new/dir/a /merged out")
	f.equal(changes, "copy merged/f, copy merged/g, copy merged/skip, delete merged/extra, failed a")
	f.equal(f.local("outside"), "f=keep")
}

func mirror(f *fixture) {
	const before = "cache/f=1 dir/f=1 file=1 gone/d/f=1 link>../outside old/a.log=1 old/b=1"
	const after = "cache/f=1 dir=2 empty/ file/f=2 hard=2 old/a.log=1"
	const changes = "copy dir, copy empty/, copy file/, copy file/f, copy hard, delete dir/, delete dir/f, delete file, " +
		"delete gone/, delete gone/d/, delete gone/d/f, delete link, delete old/b"
	f.write("src/dir=2 src/empty/ src/file/f=2 src/new.log=2 outside/f=keep out/" + strings.ReplaceAll(before, " ", " out/"))
	f.ok(os.Link("src/dir", "src/hard"))
	f.cp(&Job{}, "out /dst")
	f.cp(&Job{}, "outside /outside")
	for _, c := range []struct {
		args string
		tree func() string
	}{
		{"src /dst", func() string { return f.remote("/dst") }},
		{"/dst out", func() string { return f.local("out") }},
	} {
		job := func(dry bool) *Job { return &Job{Delete: true, DryRun: dry, Exclude: f.patterns("*.log", "cache/")} }
		f.equal(f.cp(job(true), c.args), changes)
		f.equal(c.tree(), before)
		f.equal(f.cp(job(false), c.args), changes)
		f.equal(c.tree(), after)
		f.equal(f.cp(job(true), c.args), "")
	}
	f.equal(f.local("outside")+" "+f.remote("/outside"), "f=keep f=keep")

	f.equal(f.cp(&Job{DryRun: true}, "outside /a/b"), "copy ./, copy f")
	f.equal(f.cp(&Job{DryRun: true}, "/outside /dst/dir /dst/file/ a/b"), "copy dir, copy f, copy outside/, copy outside/f")
	_, _, err := f.drive.locate(f.Context(), "/a")
	f.fails(err, errs.NotExist)
	_, _, err = Local{}.locate(f.Context(), "a")
	f.fails(err, errs.NotExist)
}

// unlistable is a source whose top directory cannot be read.
type unlistable struct{ Local }

type unlistableDir struct{ dryDir }

func (unlistable) openDir(context.Context, string) (directory, error) { return unlistableDir{}, nil }
func (unlistableDir) list(context.Context) ([]entry, error)           { return nil, os.ErrPermission }

func deleteLimits(f *fixture) {
	f.fill("keep=1")
	f.write("a/f=1 b/f=1 x/a/f=1")
	for _, args := range []string{"a /", "a/ b /", "a x/a /"} {
		_, err := f.copy(&Job{Delete: true}, args)
		f.fails(err, errs.Usage)
	}
	changes, _ := f.copy(&Job{From: unlistable{}, To: f.drive, Delete: true}, "a/ /")
	f.equal(changes, "failed .")
	f.equal(f.remote("/"), "keep=1")

	// The source is inside the destination, as it can be through a mount.
	f.fill("top/d/src/f=1 top/same/f=1 top/same/same/g=1")
	changes, _ = f.copy(&Job{From: f.other, To: f.drive, Delete: true}, "/top/same /top")
	f.equal(changes, "copy f, delete d/, delete d/src/, delete d/src/f, failed same")
	changes, _ = f.copy(&Job{From: f.other, To: f.drive, Delete: true}, "/top/same/same /top")
	f.equal(changes, "copy g, delete f, delete same/f, failed same/same")
}

func owners(f *fixture) {
	f.fill("old=1 piped=1")
	f.write("src/old=22 src/d/f=1 src/link>old")
	f.drive.User = meta.Cred{UID: 1000, GID: 100}
	f.cp(&Job{}, "src /")
	_, err := f.drive.Put(f.Context(), "/piped", strings.NewReader("2"))
	f.ok(err)
	f.drive.User = meta.Cred{}
	f.cp(&Job{}, "src/old /d/by-root")
	s := f.other.Tree()
	defer s.Release()
	for name := range strings.FieldsSeq("old piped d d/f link d/by-root") {
		attr, err := s.Resolve(f.Context(), name)
		f.ok(err)
		f.equal(fmt.Sprint(name, attr.UID, attr.GID), fmt.Sprint(name, 1000, 100))
	}
}

func streams(f *fixture) {
	ctx, text := f.Context(), strings.Repeat("0123456", 400_000)
	cat := func(name string) string {
		var got strings.Builder
		f.ok(f.other.Cat(ctx, name, &got))
		return got.String()
	}
	_, err := f.drive.Put(ctx, "/new/f", strings.NewReader(text))
	f.ok(err)
	f.equal(cat("/new/f"), text)

	_, err = f.drive.Put(ctx, "/new/f", io.MultiReader(strings.NewReader("part"), iotest.ErrReader(errChanged)))
	f.fails(err, errs.Busy)
	stopped, stop := context.WithCancel(ctx)
	idle, w := io.Pipe()
	defer w.Close()
	go func() { w.Write([]byte("part")); stop() }()
	if _, err = f.drive.Put(stopped, "/new/f", idle); err == nil {
		f.Error("an interrupted stream was stored")
	}
	f.equal(f.remote("/new"), "f="+text)

	f.write("src/sparse=1 src/link>sparse")
	f.ok(os.Truncate("src/sparse", 1<<20))
	f.cp(&Job{}, "src /")
	f.equal(cat("/sparse"), "1"+string(make([]byte, 1<<20-1)))
	for name, kind := range map[string]errs.Kind{"/new": errs.IsDir, "/link": errs.NotDir} {
		_, err = f.drive.Put(ctx, name, strings.NewReader(""))
		f.fails(err, kind)
		f.fails(f.drive.Cat(ctx, name, io.Discard), kind)
	}
}

func removal(f *fixture) {
	const all = "d/link>../keep d/sub/f=1 dd=1 f=1 keep/f=1 link>keep"
	f.fill(all)
	rm := func(r *Removal, paths string) (string, error) {
		r.Paths = strings.Fields(paths)
		changes := record(&r.Reporter)
		err := r.Run(f.Context(), f.drive)
		return changes(), err
	}
	for paths, kind := range map[string]errs.Kind{
		"/f /": errs.Refused, "/f /missing": errs.NotExist, "/f /*": errs.NotExist, "/link/": errs.NotDir, "/link/f": errs.NotDir,
	} {
		_, err := rm(&Removal{Recursive: true}, paths)
		f.fails(err, kind)
	}
	_, err := rm(&Removal{}, "/f /d")
	f.fails(err, errs.Usage)
	for _, dry := range []bool{true, false} {
		f.equal(f.remote("/"), all)
		changes, err := rm(&Removal{Recursive: true, IgnoreMissing: true, DryRun: dry}, "/d/ /d/sub/f /link /missing /f /f")
		f.ok(err)
		f.equal(changes, "delete /d/, delete /d/link, delete /d/sub/, delete /d/sub/f, delete /f, delete /link")
	}
	f.equal(f.remote("/"), "dd=1 keep/f=1")
}

func moves(f *fixture) {
	const all = "a/f=a b/f=b full/a/g=1 g=1 link>a"
	f.fill(all)
	mv := func(args string) error {
		paths := strings.Fields(args)
		return f.drive.Move(f.Context(), paths[:len(paths)-1], paths[len(paths)-1])
	}
	for args, kind := range map[string]errs.Kind{
		"/a/f /b/f /": errs.Usage, "/a /a/sub": errs.Invalid, "/g /": errs.Invalid, "/ /a": errs.Refused, "/g /link": errs.NotDir,
		"/g /missing /a": errs.NotExist, "/g /missing/": errs.NotExist, "/a /b /g": errs.NotDir, "/a /g": errs.NotDir, "/a /full": errs.NotEmpty,
	} {
		f.fails(mv(args), kind)
	}
	f.equal(f.remote("/"), all)
	f.ok(mv("/g /a/f"))
	f.ok(mv("/b /c"))
	f.ok(mv("/a/ /link /c"))
	f.equal(f.remote("/"), "c/a/f=1 c/f=b c/link>a full/a/g=1")
}
