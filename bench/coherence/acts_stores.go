package coherence

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// File w begins with one slot for each worker, and appends fill the rest of that page. Nobody writes
// another worker's slot, so any way of writing that takes neighbouring bytes along undoes a write.
const (
	slotSize  = 8
	slotsSize = maxWorkers * slotSize
)

func slotPart(worker int) string { return fmt.Sprintf("reg/slot-%d", worker) }

// writeSlot gives the worker's slot the value v. write gets the descriptor, the slot's offset and the bytes.
func (w *worker) writeSlot(how string, v uint64, write func(fd int, off int64, data []byte) error) {
	fd := w.descriptor(&w.slotFile, "w", unix.O_RDWR)
	w.call(fmt.Sprintf("%s w[%d] %#x", how, w.Worker, v), func() error {
		return write(fd, int64(w.Worker*slotSize), binary.NativeEndian.AppendUint64(nil, v))
	}, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return []Fact{{Part: slotPart(w.Worker), Kind: "write", N: v}}, nil
	})
}

// slotStore leaves its page dirty for a while. A store is due only after msync.
func (w *worker) slotStore() {
	pause := time.Duration(w.rng.Int64N(int64(2 * time.Millisecond)))
	w.writeSlot("store and msync", w.fresh(), func(fd int, off int64, data []byte) (err error) {
		if w.slots == nil {
			if w.slots, err = unix.Mmap(fd, 0, slotsSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
				return err
			}
		}
		atomic.StoreUint64((*uint64)(unsafe.Pointer(&w.slots[off])), binary.NativeEndian.Uint64(data))
		time.Sleep(pause)
		return unix.Msync(w.slots, unix.MS_SYNC)
	})
}

func (w *worker) slotWrite() {
	w.writeSlot("pwrite", w.fresh(), func(fd int, off int64, data []byte) error {
		_, err := unix.Pwrite(fd, data, off)
		return err
	})
}

func (w *worker) slotSplice() {
	w.writeSlot("splice", w.fresh(), func(fd int, off int64, data []byte) error {
		var pipe [2]int
		if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
			return err
		}
		_, err := unix.Write(pipe[1], data)
		if err == nil {
			_, err = unix.Splice(pipe[0], nil, fd, &off, len(data), 0)
		}
		return errors.Join(err, unix.Close(pipe[0]), unix.Close(pipe[1]))
	})
}

func (w *worker) slotPunch() {
	w.writeSlot("punch", 0, func(fd int, off int64, data []byte) error {
		return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, int64(len(data)))
	})
}

func (w *worker) slotCopy() {
	w.writeSlot("copy_file_range", w.fresh(), func(fd int, off int64, data []byte) error {
		source, err := unix.Open(w.path(fmt.Sprint("source-", w.Worker)), unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o644)
		if err != nil {
			return err
		}
		if _, err = unix.Pwrite(source, data, 0); err == nil {
			_, err = unix.CopyFileRange(source, nil, fd, &off, len(data), 0)
		}
		return errors.Join(err, unix.Close(source))
	})
}

func (w *worker) slotAppend() {
	fd := -1
	w.descriptor(&fd, "w", appendFlags)
	w.call("append w", func() error {
		_, err := unix.Write(fd, []byte("record"))
		return errors.Join(err, unix.Close(fd))
	}, noError)
}

func (w *worker) slotsRead() {
	fd, buf := w.descriptor(&w.slotFile, "w", unix.O_RDWR), make([]byte, logBytes)
	var n int
	w.call("pread w", func() (err error) {
		n, err = unix.Pread(fd, buf, 0)
		return err
	}, func(err error) (facts []Fact, _ error) {
		if err != nil || n < slotsSize || bytes.Contains(buf[slotsSize:n], []byte{0}) {
			return nil, fmt.Errorf("read %q, %w", buf[:max(n, 0)], err)
		}
		for i := range maxWorkers {
			facts = append(facts, Fact{Part: slotPart(i), Kind: "read", N: binary.NativeEndian.Uint64(buf[i*slotSize:])})
		}
		return facts, nil
	})
}
