//go:build linux

package watchers

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Masks has the events, such as unix.IN_MODIFY, that the watches on each inode ask for.
type Masks map[uint64]uint32

// watchedInodes are the watches by device, which is "major:minor".
type watchedInodes map[string]Masks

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

// lastProcessID returns the id of the newest process or thread, or 0.
func lastProcessID() uint32 {
	load, _ := os.ReadFile("/proc/loadavg")
	pid, _ := strconv.ParseUint(string(bytes.TrimSpace(load[bytes.LastIndexByte(load, ' ')+1:])), 10, 32)
	return uint32(pid)
}

// startOf returns a time just before a process started, or zero if it has ended.
func startOf(pid uint32) time.Time {
	const startField, tick = 19, 10 * time.Millisecond // counted from the field after the name
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	now := time.Now()
	var uptime unix.Timespec
	if len(fields) <= startField || unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime) != nil {
		return time.Time{}
	}
	ticks, _ := strconv.ParseInt(string(fields[startField]), 10, 64)
	return now.Add(time.Duration(ticks)*tick - time.Duration(uptime.Nano()))
}

// viewOfProcesses returns a hash of what decides which processes this one can examine.
func viewOfProcesses() (string, error) {
	var proc unix.Stat_t
	status, statusErr := os.ReadFile("/proc/self/status")
	users, usersErr := os.Readlink("/proc/self/ns/user")
	label, _ := os.ReadFile("/proc/self/attr/current") // only a security module has one
	err := errors.Join(statusErr, usersErr, unix.Stat("/proc", &proc))
	view := fmt.Appendln(label, users, proc.Dev)
	for line := range strings.Lines(string(status)) {
		switch key, _, _ := strings.Cut(line, ":"); key {
		case "Uid", "Gid", "Groups", "CapEff", "NoNewPrivs":
			view = append(view, line...)
		}
	}
	return fmt.Sprintf("%.8x", sha256.Sum256(view)), err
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
		if w[device] == nil {
			w[device] = Masks{}
		}
		mask, _ := hexField(line, " mask:")
		w[device][ino] |= uint32(mask)
	}
	return w
}

func hexField(line, key string) (uint64, bool) {
	_, rest, _ := strings.Cut(line, key)
	field, _, _ := strings.Cut(rest, " ")
	n, err := strconv.ParseUint(strings.TrimSpace(field), 16, 64)
	return n, err == nil
}
