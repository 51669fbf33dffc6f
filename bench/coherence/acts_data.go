package coherence

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"strings"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	textPart = "text"
	logPart  = "log"
	textSize = 64 // the text never grows beyond it
	logBytes = 1 << 16
)

// registers are the places of the registers in file r, on two pages.
var registers = []int64{0, 8, 4096 + 64}

const regFileSize = 8192

// descriptor opens a file of the arena at its first use.
func (w *worker) descriptor(fd *int, file string, flags int) int {
	if *fd < 0 {
		path := w.path(file)
		if w.View != "" && flags == unix.O_RDONLY && w.readers[file] != nil {
			path = w.View + "/" + file
		}
		err := w.call("open "+file, func() (err error) {
			*fd, err = unix.Open(path, flags|unix.O_CLOEXEC, 0)
			return err
		}, noError)
		if err != nil {
			*fd = -1
		}
	}
	return *fd
}

// noError is tells for a call that must succeed, and tells nothing.
func noError(err error) ([]Fact, error) {
	if err != nil {
		return unexpected(err)
	}
	return nil, nil
}

// fresh is a value nobody else writes in this arena.
func (w *worker) fresh() uint64 {
	w.serial++
	return uint64(w.Worker+1)<<32 | uint64(w.serial)
}

func (w *worker) regPart(i int) string { return fmt.Sprintf("reg/%d", i) }

// once gives a descriptor for one call: the one kept open, or a new one;
// done closes it.
func (w *worker) once(kept *int, file string, flags int) (fd int, done func()) {
	if w.chance(70) {
		return w.descriptor(kept, file, flags), func() {}
	}
	fd = -1
	return w.descriptor(&fd, file, flags), func() {
		if fd >= 0 {
			w.call("close "+file, func() error { return unix.Close(fd) }, noError)
		}
	}
}

// reader is once for a read. Half of them go through a handle that cannot write,
// which alone is served from the kernel's pages; how says so, for people.
func (w *worker) reader(kept *int, file string, flags int) (fd int, how string, done func()) {
	if w.chance(50) {
		if w.readers[file] == nil {
			w.readers[file] = new(-1)
		}
		kept, flags, how = w.readers[file], unix.O_RDONLY, " (O_RDONLY)"
	}
	fd, done = w.once(kept, file, flags)
	return fd, how, done
}

func (w *worker) regWrite() {
	i, v := w.rng.IntN(len(registers)), w.fresh()
	var b [8]byte
	binary.LittleEndian.PutUint64(b[:], v)
	fd, done := w.once(&w.reg, "r", unix.O_RDWR)
	defer done()
	var n int
	w.call(fmt.Sprintf("pwrite r[%d] %#x", i, v), func() (err error) {
		n, err = unix.Pwrite(fd, b[:], registers[i])
		return err
	}, func(err error) ([]Fact, error) {
		if err != nil || n != len(b) {
			return nil, fmt.Errorf("wrote %d bytes, %w", n, err)
		}
		return []Fact{{Part: w.regPart(i), Kind: "write", N: v}, {Part: "time/r", Kind: "change"}}, nil
	})
}

func (w *worker) regRead() {
	i := w.rng.IntN(len(registers))
	fd, how, done := w.reader(&w.reg, "r", unix.O_RDWR)
	defer done()
	var b [8]byte
	var n int
	w.call(fmt.Sprintf("pread r[%d]%s", i, how), func() (err error) {
		n, err = unix.Pread(fd, b[:], registers[i])
		return err
	}, func(err error) ([]Fact, error) {
		if err != nil || n != len(b) {
			return nil, fmt.Errorf("read %d bytes, %w", n, err)
		}
		return []Fact{{Part: w.regPart(i), Kind: "read", N: binary.LittleEndian.Uint64(b[:])}}, nil
	})
	w.note(" = %#x", binary.LittleEndian.Uint64(b[:]))
}

// regMapped reads a register through a mapping made once in the arena.
func (w *worker) regMapped() {
	if w.page == nil {
		fd := w.descriptor(&w.reg, "r", unix.O_RDWR)
		if w.View != "" {
			w.readers["r"] = cmp.Or(w.readers["r"], new(-1))
			fd = w.descriptor(w.readers["r"], "r", unix.O_RDONLY)
		}
		err := w.call("mmap r", func() (err error) {
			w.page, err = unix.Mmap(fd, 0, regFileSize, unix.PROT_READ, unix.MAP_SHARED)
			return err
		}, noError)
		if err != nil {
			return
		}
	}
	i := w.rng.IntN(len(registers))
	var v uint64
	w.call(fmt.Sprintf("load r[%d]", i), func() (err error) {
		defer func() {
			if r := recover(); r != nil {
				err = fmt.Errorf("%v", r)
			}
		}()
		v = atomic.LoadUint64((*uint64)(unsafe.Pointer(&w.page[registers[i]])))
		return nil
	}, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return []Fact{{Part: w.regPart(i), Kind: "read", N: v}}, nil
	})
	w.note(" = %#x", v)
}

func (w *worker) regStat() { w.statTime("r") }

func (w *worker) textWrite() {
	off := w.rng.IntN(textSize - 16)
	data := strings.Repeat(string(rune('a'+w.Worker)), 1+w.rng.IntN(11)) + fmt.Sprintf("%02d", w.fresh()%100)
	fd, done := w.once(&w.textFile, "s", unix.O_RDWR)
	defer done()
	var n int
	w.call(fmt.Sprintf("pwrite s %d %q", off, data), func() (err error) {
		n, err = unix.Pwrite(fd, []byte(data), int64(off))
		return err
	}, func(err error) ([]Fact, error) {
		if err != nil || n != len(data) {
			return nil, fmt.Errorf("wrote %d bytes, %w", n, err)
		}
		return []Fact{{Part: textPart, Kind: "pwrite", A: off, S: data}, {Part: "time/s", Kind: "change"}}, nil
	})
}

// textTruncate cuts or extends, by path or by descriptor.
func (w *worker) textTruncate() {
	size := w.rng.IntN(textSize)
	if w.chance(50) {
		w.truncate(fmt.Sprintf("truncate s %d", size), size, func() error { return unix.Truncate(w.path("s"), int64(size)) })
		return
	}
	fd := w.descriptor(&w.textFile, "s", unix.O_RDWR)
	w.truncate(fmt.Sprintf("ftruncate s %d", size), size, func() error { return unix.Ftruncate(fd, int64(size)) })
}

func (w *worker) truncate(text string, size int, do func() error) {
	w.call(text, do, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return []Fact{{Part: textPart, Kind: "trunc", A: size}}, nil
	})
}

func (w *worker) textRead() {
	fd, how, done := w.reader(&w.textFile, "s", unix.O_RDWR)
	defer done()
	buf := make([]byte, 2*textSize)
	var n int
	w.call("pread s"+how, func() (err error) {
		n, err = unix.Pread(fd, buf, 0)
		return err
	}, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return []Fact{{Part: textPart, Kind: "size", A: n}, {Part: textPart, Kind: "bytes", S: string(buf[:n])}}, nil
	})
	w.note(" = %q", buf[:max(n, 0)])
}

func (w *worker) textStat() { w.statTime("s") }

const appendFlags = unix.O_RDWR | unix.O_APPEND

func (w *worker) logAppend() {
	rec := fmt.Sprintf("%c%06d\n", 'a'+w.Worker, w.fresh()%1e6)
	fd, done := w.once(&w.logFile, "l", appendFlags)
	defer done()
	var n int
	w.call(fmt.Sprintf("append %q", rec), func() (err error) {
		n, err = unix.Write(fd, []byte(rec))
		return err
	}, func(err error) ([]Fact, error) {
		if err != nil || n != len(rec) {
			return nil, fmt.Errorf("wrote %d bytes, %w", n, err)
		}
		return []Fact{{Part: logPart, Kind: "append", S: rec}, {Part: "time/l", Kind: "change"}}, nil
	})
}

func (w *worker) logRead() {
	fd, how, done := w.reader(&w.logFile, "l", appendFlags)
	defer done()
	buf := make([]byte, logBytes)
	var n int
	w.call("read log"+how, func() (err error) {
		n, err = unix.Pread(fd, buf, 0)
		return err
	}, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return []Fact{{Part: logPart, Kind: "read", S: string(buf[:n])}}, nil
	})
	w.note(" = %d bytes, the last %q", n, buf[max(0, n-8):max(0, n)])
}

func (w *worker) logEnd()  { w.seekEnd(logPart, &w.logFile, "l", appendFlags) }
func (w *worker) textEnd() { w.seekEnd(textPart, &w.textFile, "s", unix.O_RDWR) }

// seekEnd asks for the size as who writes at the end without O_APPEND does.
func (w *worker) seekEnd(part string, kept *int, file string, flags int) {
	fd, how, done := w.reader(kept, file, flags)
	defer done()
	var end int64
	w.call("lseek "+file+" SEEK_END"+how, func() (err error) {
		end, err = unix.Seek(fd, 0, unix.SEEK_END)
		return err
	}, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return []Fact{{Part: part, Kind: "size", A: int(end)}}, nil
	})
	w.note(" = %d", end)
}

func (w *worker) logStat() { w.statTime("l") }

// runPart is 1 while the log may be executed: the one permission that root can lack.
const runPart = "reg/executable"

func (w *worker) permit() {
	bit := w.rng.Uint32N(2)
	mode := firstMode | bit*0o111
	w.call(fmt.Sprintf("chmod l %o", mode), func() error { return unix.Chmod(w.path("l"), mode) }, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return []Fact{{Part: runPart, Kind: "write", N: uint64(bit)}}, nil
	})
}

func (w *worker) mayRun() {
	w.call("access l X_OK", func() error { return unix.Access(w.path("l"), unix.X_OK) }, func(err error) ([]Fact, error) {
		switch err {
		case nil:
			return []Fact{{Part: runPart, Kind: "read", N: 1}}, nil
		case unix.EACCES:
			return []Fact{{Part: runPart, Kind: "read"}}, nil
		}
		return unexpected(err)
	})
}
