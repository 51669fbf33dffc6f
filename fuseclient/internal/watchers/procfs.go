//go:build linux

package watchers

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// watchedInodes are inode numbers by device, which is "major:minor".
type watchedInodes map[string][]uint64

// numericEntries lists the processes in /proc, or the descriptors of a process.
func numericEntries(dir string) (numbers []uint32, err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(-1)
	for _, name := range names {
		if n, err := strconv.ParseUint(name, 10, 32); err == nil {
			numbers = append(numbers, uint32(n))
		}
	}
	return numbers, err
}

// processOf returns the process of a thread, or 0 if the thread has ended.
func processOf(thread uint32) uint32 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
	if bytes.Contains(status, []byte("\nState:\tZ")) {
		return 0
	}
	_, rest, _ := bytes.Cut(status, []byte("\nTgid:\t"))
	field, _, _ := bytes.Cut(rest, []byte("\n"))
	pid, _ := strconv.ParseUint(string(field), 10, 32)
	return uint32(pid)
}

// watchesOf returns what a process watches with inotify or fanotify. It causes no request to any file system.
func watchesOf(pid uint32) (watchedInodes, error) {
	dir := fmt.Sprintf("/proc/%d/", pid)
	fds, err := numericEntries(dir + "fd")
	var found watchedInodes
	var target [32]byte
	for _, fd := range fds {
		name := strconv.FormatUint(uint64(fd), 10)
		n, linkErr := unix.Readlink(dir+"fd/"+name, target[:])
		if linkErr == unix.EACCES {
			return nil, os.ErrPermission
		}
		if kind := string(target[:max(n, 0)]); kind == "anon_inode:inotify" || kind == "anon_inode:[fanotify]" {
			info, _ := os.ReadFile(dir + "fdinfo/" + name) // it may have been closed
			found = found.add(string(info))
		}
	}
	return found, err
}

// add parses the lines of an fdinfo file, such as "inotify wd:3 ino:9e7e sdev:800013 mask:800afce".
func (w watchedInodes) add(info string) watchedInodes {
	const minorBits = 20
	for line := range strings.Lines(info) {
		ino, hasIno := hexField(line, " ino:")
		dev, hasDev := hexField(line, " sdev:")
		if !hasIno || !hasDev {
			continue
		}
		if w == nil {
			w = watchedInodes{}
		}
		device := strconv.FormatUint(dev>>minorBits, 10) + ":" + strconv.FormatUint(dev&(1<<minorBits-1), 10)
		w[device] = append(w[device], ino)
	}
	return w
}

func hexField(line, key string) (uint64, bool) {
	_, rest, _ := strings.Cut(line, key)
	field, _, _ := strings.Cut(rest, " ")
	n, err := strconv.ParseUint(field, 16, 64)
	return n, err == nil
}
