package transfer

import (
	"context"
	"errors"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"syscall"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func withinDrive(f *fixture) {
	f.fill("a/f=1 a/sub/g=2 a/link>f")
	within := func(j *Job) *Job {
		j.From, j.To, j.Sides = f.drive, f.drive, OneDrive
		return j
	}
	f.cp(within(&Job{}), "/a /ab")
	f.equal(f.remote("/ab"), "f=1 link>f sub/g=2")
	f.equal(f.cp(within(&Job{}), "/a /ab"), "")
	for _, args := range []string{"/a /a", "/a /a/sub/new", "/ /copy", "/a/f /a", "/a/f /a/f"} {
		_, err := f.copy(within(&Job{}), args)
		f.fails(err, errs.Invalid)
	}
	_, _ = f.copy(within(&Job{Delete: true}), "/a/sub/ /a") // reports the source, which it keeps
	f.equal(f.remote("/a"), "g=2 sub/g=2")
}

// betweenForks has two sessions of one drive stand for a fork and its parent, which have the same inodes.
func betweenForks(f *fixture) {
	f.fill("a/f=1 a/sub/g=2")
	f.equal(f.cp(&Job{From: f.other, To: f.drive, Sides: TwoDrives, Delete: true, DryRun: true}, "/a/sub/ /a"), "copy g, delete f, delete sub/, delete sub/g")
	f.equal(f.cp(&Job{From: f.other, To: f.drive, Sides: TwoDrives, DryRun: true}, "/a /a/sub"), "copy f, copy sub/, copy sub/g")
}

// sharingAChangingFile shares a file that has changed since it was opened.
func sharingAChangingFile(f *fixture) {
	ctx, s := f.Context(), f.drive.Tree()
	defer s.Release()
	for size, want := range map[uint64]error{5: nil, 2: errChanged} {
		f.fill("log=one copy=")
		var files [2]driveFile
		for i, name := range []string{"log", "copy"} {
			attr, err := s.Resolve(ctx, name)
			f.ok(err)
			files[i] = driveFile{s, s.Open(attr.Ino), f.drive}
		}
		opened, err := files[0].stat(ctx)
		f.ok(err)
		f.ok(f.other.Tree().Do(ctx, &meta.SetAttr{Ino: files[0].file.Ino(), Set: meta.SetSize, Size: size}))
		c := &content{entry: opened, from: files[0], progress: new(Progress), cannotShare: new(atomic.Bool)}
		if shared, err := c.shareWith(ctx, files[1]); !errors.Is(err, want) || shared != (want == nil) {
			f.Errorf("resized to %d: %t, %v; want %v", size, shared, err, want)
		}
		f.equal(strings.Fields(f.remote("/"))[0], "copy="+"one"[:min(size, 3)])
	}
}

func specialFiles(f *fixture) {
	f.write("src/f=1")
	f.ok(syscall.Mkfifo("src/pipe", 0o600))
	socket, err := net.Listen("unix", "src/socket")
	f.ok(err)
	defer socket.Close()
	j, skipped := &Job{}, map[string]bool{}
	j.OnSpecial = func(name string) { skipped[name] = true }
	f.cp(j, "src /src")
	if len(skipped) != 2 || !skipped["pipe"] || !skipped["socket"] {
		f.Errorf("skipped %v", skipped)
	}
	f.equal(f.remote("/src"), "f=1")
}

// foldingFilesystem is Local with the names of macOS: a name leads to the entry of a similar one.
type foldingFilesystem struct{ Local }

func (l foldingFilesystem) openDir(ctx context.Context, name string) (directory, error) {
	d, err := l.Local.openDir(ctx, name)
	return foldingDir{d}, err
}

type foldingDir struct{ directory }

func (d foldingDir) stat(ctx context.Context, name string) (entry, error) {
	present, _ := os.ReadDir(d.directory.(*localDir).root.Name())
	for _, e := range present {
		if foldName(e.Name()) == foldName(name) {
			name = e.Name()
		}
	}
	return d.directory.stat(ctx, name)
}

func similarNamesInDownloads(f *fixture) {
	f.fill("d/README=1 d/Src/f=2 d/caf\u00e9=3")
	f.fill("d/readme=4 d/src/f=5 d/cafe\u0301=6") // later, since a drive lists in the order of creation
	f.cp(&Job{}, "/d linux")
	f.equal(f.local("linux"), "README=1 Src/f=2 cafe\u0301=6 caf\u00e9=3 readme=4 src/f=5")
	for range 2 {
		j := &Job{From: f.drive, To: foldingFilesystem{}}
		_, err := f.copy(j, "/d mac")
		f.fails(err, errs.IO)
		if failed := j.Failed.Load(); failed != 3 {
			f.Errorf("%d failures", failed)
		}
		f.equal(f.local("mac"), "README=1 Src/f=2 caf\u00e9=3")
	}
	changes, _ := f.copy(&Job{From: f.drive, To: foldingFilesystem{}}, "/d/README /d/readme named")
	f.equal(changes, "copy README, failed readme")
}
