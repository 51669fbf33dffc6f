// Package procfs reads what the kernel tells about processes and mounts.
package procfs

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

// Mount is one line of /proc/self/mountinfo.
type Mount struct {
	ID     uint64 // of the mount, as in statx(2)
	Parent uint64 // the ID of the mount that holds the mount point
	Shared bool   // it propagates to and from its peers, which may be in other namespaces
	Device string // of the filesystem: "0:57"
	Root   string // the directory of the filesystem that is shown
	Dir    string // mount point, as seen by this process
	Type   string // filesystem type, like "fuse.agentdrive"
	Source string
}

// Mounts lists the mounts of this process's namespace in mount order.
func Mounts() ([]Mount, error) {
	return MountsOf("self")
}

// MountsOf lists the mounts that a process sees; pid may be "self" or "thread-self".
func MountsOf(pid string) ([]Mount, error) {
	b, err := os.ReadFile("/proc/" + pid + "/mountinfo")
	if err != nil {
		return nil, errs.E("mountinfo", errs.IO, "", err)
	}
	return ParseMountinfo(string(b)), nil
}

// ParseMountinfo reads the text of a mountinfo file (proc_pid_mountinfo(5)).
// Lines it does not understand are left out.
func ParseMountinfo(text string) []Mount {
	var out []Mount
	for line := range strings.SplitSeq(text, "\n") {
		before, after, ok := strings.Cut(line, " - ")
		left, right := strings.Split(before, " "), strings.Split(after, " ") // the source may be empty
		if !ok || len(left) < 6 || len(right) < 2 || left[4] == "" || right[0] == "" {
			continue
		}
		id, err := strconv.ParseUint(left[0], 10, 64)
		parent, parentErr := strconv.ParseUint(left[1], 10, 64)
		if err != nil || parentErr != nil {
			continue
		}
		out = append(out, Mount{
			ID: id, Parent: parent, Device: left[2], Root: unescape(left[3]), Dir: unescape(left[4]), Type: right[0], Source: unescape(right[1]),
			Shared: slices.ContainsFunc(left[6:], func(tag string) bool { return strings.HasPrefix(tag, "shared:") }),
		})
	}
	return out
}

// unescape undoes the kernel's octal escapes of space, tab, newline and
// backslash.
func unescape(s string) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' && i+3 < len(s) {
			if n, err := strconv.ParseUint(s[i+1:i+4], 8, 8); err == nil {
				b.WriteByte(byte(n))
				i += 3
				continue
			}
		}
		b.WriteByte(s[i])
	}
	return b.String()
}

// MountAt returns the topmost mount on exactly dir.
func MountAt(dir string) (Mount, bool, error) {
	all, err := Mounts()
	if err != nil {
		return Mount{}, false, err
	}
	for i := len(all) - 1; i >= 0; i-- {
		if all[i].Dir == dir {
			return all[i], true, nil
		}
	}
	return Mount{}, false, nil
}

// Runs reports whether any thread of a process is running. The main thread of a
// killed process can be a zombie while another, blocked in I/O, still holds the
// process's sockets and locks.
func Runs(pid int) bool {
	// A listing of the threads could skip one while others exit, so this reads their number.
	const state, threads = 0, 17
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// The fields follow the name, which stands in parentheses and may hold any.
	fields := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:]))
	if len(fields) <= threads {
		return false
	}
	count, _ := strconv.Atoi(fields[threads])
	return count > 1 || fields[state] != "Z" && fields[state] != "X"
}

// MayHaveCapability reports whether a process or its descendants can get a capability, such as unix.CAP_SYS_ADMIN,
// in its user namespace. The answer for a process that cannot be read is true.
func MayHaveCapability(pid int, capability uint) bool {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "\nCapBnd:\t")
	hex, _, _ := strings.Cut(rest, "\n")
	bounding, err := strconv.ParseUint(hex, 16, 64)
	return err != nil || bounding&(1<<capability) != 0
}

// User is a process that uses a file or directory.
type User struct {
	Pid  int
	Name string
}

// String is "name (pid)".
func (u User) String() string { return fmt.Sprintf("%s (%d)", u.Name, u.Pid) }

// scanLimit bounds Users. Reading about a process waits for that process's
// address space, which a page fault may hold that waits for a dead server.
const scanLimit = 3 * time.Second

// Users lists the processes that have dir, or something below it, open,
// mapped, or as working or root directory, in order of pid. It reads links
// only, never dir itself, so it works on a dead mount. Processes that this
// user may not look into, that end meanwhile, or that do not let themselves
// be looked at within scanLimit are left out.
func Users(dir string) []User {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}
	looks := make(chan *User, len(entries)) // nil: not a user; never blocks a sender
	waiting := 0
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		waiting++
		go func() { looks <- look(pid, dir) }()
	}
	limit := time.NewTimer(scanLimit)
	defer limit.Stop()
	var out []User
	for timeUp := false; waiting > 0 && !timeUp; {
		select {
		case u := <-looks:
			waiting--
			if u != nil {
				out = append(out, *u)
			}
		case <-limit.C:
			timeUp = true // what still looks ends with the process it looks at
		}
	}
	sort.Slice(out, func(i, j int) bool { return out[i].Pid < out[j].Pid })
	return out
}

// look returns the process if it uses dir.
func look(pid int, dir string) *User {
	proc := filepath.Join("/proc", strconv.Itoa(pid))
	if !uses(proc, dir) {
		return nil
	}
	name, _ := os.ReadFile(filepath.Join(proc, "comm")) // it may end here: then without a name
	return &User{Pid: pid, Name: strings.TrimSpace(string(name))}
}

func uses(proc, dir string) bool {
	below := func(p string) bool { return p == dir || strings.HasPrefix(p, strings.TrimSuffix(dir, "/")+"/") }
	for _, name := range []string{"cwd", "root", "exe"} {
		if p, err := os.Readlink(filepath.Join(proc, name)); err == nil && below(p) {
			return true
		}
	}
	fds, _ := os.ReadDir(filepath.Join(proc, "fd"))
	for _, fd := range fds {
		if p, err := os.Readlink(filepath.Join(proc, "fd", fd.Name())); err == nil && below(p) {
			return true
		}
	}
	maps, _ := os.ReadFile(filepath.Join(proc, "maps"))
	for line := range strings.SplitSeq(string(maps), "\n") {
		if i := strings.IndexByte(line, '/'); i >= 0 && below(line[i:]) {
			return true
		}
	}
	return false
}
