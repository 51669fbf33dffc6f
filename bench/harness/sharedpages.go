package harness

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

const sharingReaders = 8

// sharedPages lets eight forks read one file at once, and then three more, one after another.
func sharedPages(t *trial) {
	b, c, drive := newBulkFile(t), t.target.cluster, filepath.Base(t.dir)
	local := filepath.Join(c.files, drive)
	defer os.Remove(local)
	t.do(func() error { return withFile(local, os.O_WRONLY|os.O_CREATE, b.write) })
	for _, args := range [][]string{{"drive", "create", drive}, {"drive", "set", drive, "--shared-pages"}, {"cp", local, drive + ":/data"}} {
		t.do(t.command(c.commandLine(args...)...))
	}
	var files []string
	for i, link := range t.target.peers[:sharingReaders+3] {
		t.do(func() error { return t.mountNewFork(drive, fmt.Sprint(drive, "-", i), link) })
		files = append(files, filepath.Join(link, "data"))
	}
	record := func(name, unit string, value float64) {
		t.record(Metric{Name: "shared pages: " + name, Unit: unit, LowerIsBetter: true}, Sample{Value: value})
	}
	path := dataPathOf(t.target)
	before := t.fetched(path)
	t.do(func() error {
		return inParallel(files[:sharingReaders], func(file string) error {
			reader := *b
			reader.buffer = make([]byte, bulkCall)
			return withFile(file, os.O_RDONLY, reader.read)
		})
	})
	record("fetched by eight readers", "bytes/byte", (t.fetched(path)-before)/float64(b.size))
	frames := pageFrames{}
	for _, file := range files[:sharingReaders] {
		t.do(func() error { return withFile(file, os.O_RDONLY, frames.add) })
	}
	record("page cache of eight readers", "bytes/byte", float64(len(frames)*os.Getpagesize())/float64(b.size))
	t.settle()
	b.costOfReading(local, dataPath{})
	var later, warm float64
	for _, file := range files[sharingReaders:] {
		later, warm = later+b.costOfReading(file, path), warm+b.costOfReading(local, dataPath{})
	}
	record("processor time of a later reader, of a warm local file's", "ratio", later/warm)
}

func (t *trial) mountNewFork(drive, fork, link string) error {
	c := t.target.cluster
	if err := c.run("drive", "fork", drive, fork); err != nil {
		return err
	}
	token, err := output(t.ctx, "", nil, c.commandLine("token", "create", fork)...)
	if err != nil {
		return err
	}
	if err = c.containers.mountDrive(link, fork, strings.TrimSpace(string(token))); err == nil {
		t.own = append(t.own, link)
	}
	return err
}

func withFile(name string, flags int, use func(*os.File) (int64, error)) error {
	f, err := os.OpenFile(name, flags, 0o644)
	if err != nil {
		return err
	}
	_, err = use(f)
	return errors.Join(err, f.Close())
}

// costOfReading returns the processor seconds of the reader and of the processes in path.
func (b *bulkFile) costOfReading(file string, path dataPath) (seconds float64) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	b.do(func() error {
		before, beforeErr := path.cost()
		err := withFile(file, os.O_RDONLY, b.read)
		after, afterErr := path.cost()
		seconds = after.application + after.daemons + after.servers - before.application - before.daemons - before.servers
		return errors.Join(beforeErr, err, afterErr)
	})
	return seconds
}

// pageFrames is a set of physical pages.
type pageFrames map[uint64]bool

// add maps a whole file, and adds its pages. It returns the file's size.
func (frames pageFrames) add(f *os.File) (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	data, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED|unix.MAP_POPULATE)
	if err != nil {
		return 0, os.NewSyscallError("mmap", err)
	}
	entries := make([]byte, 8*len(data)/os.Getpagesize())
	err = withFile("/proc/self/pagemap", os.O_RDONLY, func(table *os.File) (int64, error) {
		n, err := table.ReadAt(entries, 8*int64(uintptr(unsafe.Pointer(&data[0])))/int64(os.Getpagesize()))
		return int64(n), err
	})
	for ; len(entries) > 0; entries = entries[8:] {
		const present, frameMask = 1 << 63, 1<<55 - 1
		if entry := binary.NativeEndian.Uint64(entries); entry&present != 0 {
			frames[entry&frameMask] = true
		}
	}
	if frames[0] {
		err = errors.New("/proc/self/pagemap hides physical pages; run as root outside a user namespace")
	}
	return info.Size(), errors.Join(err, unix.Munmap(data))
}
