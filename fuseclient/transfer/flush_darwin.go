package transfer

import (
	"os"

	"golang.org/x/sys/unix"
)

// syncFile only hands a file to the disk. os.File.Sync would also flush the disk's whole cache.
func syncFile(f *os.File) error { return unix.Fsync(int(f.Fd())) }

// flushDisk makes all synced files on the disk of f durable.
func flushDisk(f *os.File) error { return f.Sync() }
