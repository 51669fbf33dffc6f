package transfer

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// watched is a Filesystem that calls onRead before each read of a file in the top directory.
type watched struct {
	Filesystem
	onRead func(name string, off uint64)
}

type watchedDir struct {
	directory
	fs watched
}

type watchedFile struct {
	source
	fs   watched
	name string
}

type watchedReader struct {
	io.ReadCloser
	file watchedFile
	off  uint64
}

func (w watched) openDir(ctx context.Context, name string) (directory, error) {
	d, err := w.Filesystem.openDir(ctx, name)
	return watchedDir{d, w}, err
}

func (d watchedDir) open(ctx context.Context, name string) (source, error) {
	f, err := d.directory.open(ctx, name)
	return watchedFile{f, d.fs, name}, err
}

func (f watchedFile) section(ctx context.Context, off, length uint64) io.ReadCloser {
	return &watchedReader{f.source.section(ctx, off, length), f, off}
}

func (r *watchedReader) Read(p []byte) (int, error) {
	r.file.fs.onRead(r.file.name, r.off)
	n, err := r.ReadCloser.Read(p)
	r.off += uint64(n)
	return n, err
}

func (f *fixture) expire(d Drive) {
	f.ok(f.admin.Leader(f.Context(), 1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: d.Client.Session()}, new(meta.Empty)))
	for !d.sessionChanged() {
		time.Sleep(time.Millisecond)
	}
}

func (f *fixture) writeRandom(name string, size int) {
	data := make([]byte, size)
	rand.Read(data)
	f.ok(os.MkdirAll(filepath.Dir(name), 0o755))
	f.ok(os.WriteFile(name, data, 0o644))
}

// sameOnDrive also fails for the partial files that a download leaves out.
func (f *fixture) sameOnDrive(local, remote string) {
	f.Helper()
	f.equal(f.remote(remote), f.local(local))
	_, dir, err := f.other.locate(f.Context(), remote)
	f.ok(err)
	if want, _ := os.ReadDir(local); int(dir.size) != len(want) {
		f.Errorf("%s has %d entries, want %d", remote, dir.size, len(want))
	}
}

func resumedUpload(f *fixture) {
	const size, durable = 4 << 20, 2 << 20
	ctx := f.Context()
	put := func(name string) {
		_, err := f.other.Put(ctx, name, strings.NewReader("other"))
		f.ok(err)
	}
	for name, c := range map[string]struct {
		meanwhile func()
		maxBytes  int64
	}{
		"nothing":         {func() {}, size - durable},
		"new destination": {func() { put("/dst/big") }, size - durable},
		"new source":      {func() { f.writeRandom("src/big", size) }, size},
		"no source":       {func() { f.ok(os.Remove("src/big")) }, 0},
		"rival":           {func() { f.cp(&Job{}, "src /dst"); put("/dst/big") }, size},
		"rollback":        {func() { f.rollBack(f.snapshot()) }, size - durable},
		"no room for two": {func() { f.limit(size + size/4) }, size - durable},
	} {
		f.limit(0)
		put("/dst/big")
		f.writeRandom("src/big", size)
		first := f.open()
		j := &Job{Delete: true, To: first, From: watched{Local{}, func(_ string, off uint64) {
			if off == durable {
				f.ok(first.sync(ctx, "/"))
			} else if off == durable+1<<20 {
				f.expire(first)
			}
		}}}
		_, err := f.copy(j, "src /dst")
		f.fails(err, errs.Expired)
		f.equal(f.remote("/dst"), "big=other")
		c.meanwhile()
		start := uint64(size)
		j.From, j.To = watched{Local{}, func(_ string, off uint64) { start = min(start, off) }}, f.drive
		f.cp(j, "src /dst")
		f.sameOnDrive("src", "/dst")
		f.wantPartials(0)
		f.equal(fmt.Sprint(j.Bytes.Load()), fmt.Sprint(size*j.Copied.Load()))
		if sent := int64(size - start); sent > c.maxBytes {
			f.Errorf("%s: sent %d bytes, want at most %d", name, sent, c.maxBytes)
		}
	}
}

func resumedTree(f *fixture) {
	for i := range 100 {
		f.writeRandom(fmt.Sprint("src/", i), 5000)
	}
	first := f.open()
	var started atomic.Int64
	j := &Job{To: first, From: watched{Local{}, func(name string, off uint64) {
		if off == 0 && started.Add(1) == 50 {
			f.ok(first.sync(f.Context(), "/"))
			f.expire(first)
			f.ok(os.Remove("src/" + name))
			first.Client.Close(f.Context())
		}
	}}}
	_, err := f.copy(j, "src /dst")
	f.fails(err, errs.Expired)
	_, err = f.other.Put(f.Context(), "/dst/"+pathfs.TempName(), strings.NewReader("never renamed"))
	f.ok(err)
	j.From, j.To = Local{}, f.drive
	f.cp(j, "src /dst")
	f.sameOnDrive("src", "/dst")
	f.equal(fmt.Sprint(j.Copied.Load()+j.Skipped.Load(), j.Failed.Load()), "99 0")
}

func resumedDownload(f *fixture) {
	const size = 12 << 20
	for _, replaced := range []bool{false, true} {
		f.writeRandom("src/big", size)
		f.cp(&Job{}, "src /dst")
		first := f.open()
		outage := sync.OnceFunc(func() {
			f.expire(first)
			if replaced {
				f.ok(f.drive.Tree().Do(f.Context(), &meta.SetAttr{Ino: f.inode("/dst/big"), Set: meta.SetSize}))
				f.write("src/big=new")
				f.cp(&Job{}, "src /dst")
			}
		})
		j := &Job{To: Local{}, From: watched{first, func(_ string, off uint64) {
			if off > 0 {
				outage()
			}
		}}}
		if replaced {
			_, err := f.copy(j, "/dst out")
			f.fails(err, errs.Expired)
			j.From = f.other
		}
		f.cp(j, "/dst out")
		f.equal(f.local("out"), f.local("src"))
	}
}

func (f *fixture) inode(name string) meta.Ino {
	_, e, err := f.drive.locate(f.Context(), name)
	f.ok(err)
	return meta.Ino(e.id.inode)
}

// rivalUploads has a second copy release the partial file of the first.
func rivalUploads(f *fixture) {
	f.writeRandom("a/big", 2<<20)
	f.writeRandom("b/big", 2<<20)
	rival := sync.OnceFunc(func() { f.cp(&Job{From: Local{}, To: f.other}, "b /dst") })
	f.cp(&Job{From: watched{Local{}, func(string, uint64) { rival() }}, To: f.drive}, "a /dst")
	f.sameOnDrive("a", "/dst")
}

func repeatedCopies(f *fixture) {
	f.write("src/plain=1 src/archived=1 cache=torn")
	f.writeRandom("src/big", 2<<20)
	f.ok(os.Link("src/plain", "src/hard"))
	f.ok(os.Chtimes("src/archived", time.Time{}, time.Unix(499162500, 0)))
	f.cp(&Job{CacheFile: "cache"}, "src /dst")
	f.cp(&Job{CacheFile: "cache"}, "/dst out")
	unread := func(fs Filesystem) watched {
		return watched{fs, func(name string, _ uint64) { f.Errorf("%s was read", name) }}
	}
	for _, dir := range []string{"src", "out"} {
		f.equal(f.cp(&Job{CacheFile: "cache", From: unread(f.other), To: Local{}}, "/dst "+dir), "")
		f.equal(f.cp(&Job{CacheFile: "cache", From: unread(Local{}), To: f.other}, dir+" /dst"), "")
		f.equal(f.cp(&Job{CacheFile: "cache", From: unread(Local{}), To: f.other}, dir+"/big /dst"), "")
	}
	for _, args := range []string{"/dst out", "out /dst"} { // an edit that keeps the size and the time
		info, err := os.Stat("out/big")
		f.ok(err)
		time.Sleep(clockTick)
		f.writeRandom("out/big", 2<<20)
		f.ok(os.Chtimes("out/big", time.Time{}, info.ModTime()))
		f.equal(f.cp(&Job{CacheFile: "cache"}, args), "copy big")
	}
	f.equal(f.cp(&Job{CacheFile: "cache"}, "/dst src"), "copy big")
}

func mappedWrites(f *fixture) {
	f.writeRandom("src/db", 2<<20)
	file, err := os.OpenFile("src/db", os.O_RDWR, 0)
	f.ok(err)
	defer file.Close()
	var fs unix.Statfs_t
	f.ok(unix.Statfs("src", &fs))
	page, err := unix.Mmap(int(file.Fd()), 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	f.ok(err)
	for range 2 {
		page[0]++
		f.equal(f.cp(&Job{CacheFile: "cache", Checksum: fs.Type == unix.TMPFS_MAGIC}, "src/db /db"), "copy db")
	}
	f.ok(unix.Munmap(page))
}
