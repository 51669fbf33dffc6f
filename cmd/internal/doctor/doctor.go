// Package doctor examines a host: what Agent Drive needs, what it could use,
// and what to do about what is missing.
package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/network"
	"agentdrive/controlplane/node/oci"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
)

// States of a Finding.
const (
	OK      = "ok"
	Note    = "note"    // worth knowing
	Warn    = "warning" // works, but not as well as it could
	Missing = "MISSING" // required
)

// Finding is one thing that was looked at.
type Finding struct {
	Name   string `json:"name"`
	State  string `json:"state"`
	Detail string `json:"detail"`
	Todo   string `json:"todo,omitempty"` // what to do about it
}

// Feature is a kernel feature that Agent Drive uses where it is there.
type Feature struct {
	Name  string `json:"name"`
	Since string `json:"since"` // first kernel version
	For   string `json:"for"`   // what it serves
	Here  bool   `json:"here"`
	Tried bool   `json:"tried"` // otherwise Here is inferred from the kernel's version
}

// Report is the result of an examination.
type Report struct {
	Kernel   string    `json:"kernel"`
	Findings []Finding `json:"findings"`
	Features []Feature `json:"features"`
}

// Missing counts the findings in state Missing.
func (r Report) Missing() int {
	n := 0
	for _, f := range r.Findings {
		if f.State == Missing {
			n++
		}
	}
	return n
}

// Host is what Examine looks at; tests supply their own.
type Host struct {
	Release  string                                   // kernel release, like "6.1.0-30-amd64"
	Root     bool                                     // running as root
	NoAdmin  bool                                     // CAP_SYS_ADMIN is out of reach, even for a setuid program
	Sys      fs.FS                                    // root of the filesystem, for /proc and /sys
	OpenFUSE func() error                             // opens /dev/fuse and closes it
	Mount    func() (kernel.Offer, error)             // mounts as this user's drives are mounted
	Sandbox  func() (usesLoop bool, _ error)          // creates a sandbox from an image where the data is
	Loop     func() error                             // attaches a loop device
	Run      func(name string, args ...string) error  // runs a program
	Find     func(name string) (path string, _ bool)  // looks for a program
	Free     func() (free, total uint64, _ error)     // bytes where the data is
	UserConf string                                   // content of /etc/fuse.conf
	Connect  func() error                             // opens a connection through this host, as a sandbox does
	Execute  func() error                             // runs a program from where the data is, as a sandbox does
	Share    func() error                             // asks the kernel for FUSE passthrough
	Resolve  func() (how string, asked bool, _ error) // checks the name servers of sandboxes
}

// ThisHost describes the machine we run on; data is the data directory, which
// need not exist.
func ThisHost(data string) Host {
	var uts unix.Utsname
	release := "unknown"
	if unix.Uname(&uts) == nil {
		release = unix.ByteSliceToString(uts.Release[:])
	}
	conf, err := os.ReadFile("/etc/fuse.conf")
	if err != nil {
		conf = nil // no file: the defaults
	}
	admin, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_ADMIN, 0, 0, 0)
	return Host{
		Release: release, NoAdmin: err == nil && admin == 0, Root: os.Geteuid() == 0, Sys: os.DirFS("/"), UserConf: string(conf),
		OpenFUSE: func() error {
			f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
			if err != nil {
				return err
			}
			return f.Close()
		},
		Find: func(name string) (string, bool) {
			p, err := exec.LookPath(name)
			return p, err == nil
		},
		Free:    func() (uint64, uint64, error) { return freeAt(nearestExisting(data)) },
		Mount:   kernel.CheckMount,
		Sandbox: func() (bool, error) { return oci.CheckSandbox(context.Background(), nearestExisting(data)) },
		Loop:    oci.CheckLoop,
		Run:     func(name string, args ...string) error { return exec.Command(name, args...).Run() },
		Share:   kernel.CheckSharedPages,
		Resolve: network.CheckNameServers,
		Connect: network.CheckHost,
		Execute: func() error { return oci.CheckExec(nearestExisting(data)) },
	}
}

// nearestExisting returns dir, or its nearest parent that exists.
func nearestExisting(dir string) string {
	for unix.Access(dir, unix.F_OK) == unix.ENOENT && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	return dir
}

// freeAt measures the filesystem of dir.
func freeAt(dir string) (free, total uint64, err error) {
	var st unix.Statfs_t
	err = unix.Statfs(dir, &st)
	return st.Bavail * uint64(st.Bsize), st.Blocks * uint64(st.Bsize), err
}

const (
	minKernelMajor, minKernelMinor = 5, 10    // oldest kernel we know to mount correctly
	wantFree                       = 10 << 30 // bytes
	needFree                       = 1 << 30  // bytes; chunk servers keep a reserve
	wantPages                      = 256      // of 4 KiB: requests of 1 MiB
)

// Examine looks at a host.
func Examine(h Host) Report {
	major, minor := version(h.Release)
	r := Report{Kernel: h.Release}
	add := func(name, state, detail, todo string) {
		if state == OK {
			todo = ""
		}
		r.Findings = append(r.Findings, Finding{Name: name, State: state, Detail: detail, Todo: todo})
	}
	state := OK
	if !atLeast(major, minor, minKernelMajor, minKernelMinor) {
		state = Missing
	}
	add("kernel", state, h.Release, fmt.Sprintf("upgrade to Linux %d.%d or newer", minKernelMajor, minKernelMinor))

	if err := h.OpenFUSE(); err == nil {
		add("/dev/fuse", OK, "usable", "")
	} else if errors.Is(err, unix.EACCES) { // a container's device filter gives EPERM
		add("/dev/fuse", Missing, err.Error(), "let every user open the device, as most distributions do: run `chmod 666 /dev/fuse` as root")
	} else {
		add("/dev/fuse", Missing, err.Error(), "load the module (modprobe fuse), or give the container the device: --device /dev/fuse --cap-add SYS_ADMIN")
	}
	h.fusermount(add)
	var offer *kernel.Offer
	if r.Missing() == 0 { // otherwise the cause is known
		offer = h.mount(add)
	}
	h.pages(add)
	h.disk(add)
	h.mappings(add)
	fromFiles := h.sandboxes(add)
	r.Features = features(major, minor, offer, fromFiles)
	return r
}

type adder func(name, state, detail, todo string)

// mount returns nil if it fails.
func (h Host) mount(add adder) *kernel.Offer {
	offer, err := h.Mount()
	if err != nil {
		add("mounts", Missing, err.Error(), cmp.Or(errs.HintOf(err), "let this user mount FUSE; a container also needs --security-opt apparmor=unconfined"))
		return nil
	}
	add("mounts", OK, "a trial mount worked", "")
	return &offer
}

func (h Host) fusermount(add adder) {
	path, found := h.Find("fusermount3")
	switch {
	case h.NoAdmin:
		add("user", Missing, "mounts need CAP_SYS_ADMIN", "start the container with --device /dev/fuse --cap-add SYS_ADMIN, or for sandboxes too with --privileged")
	case h.Root:
		add("user", OK, "root: mounts directly", "")
	case found:
		add("user", OK, "not root: mounts use fusermount3", "")
		if !regexp.MustCompile(`(?m)^\s*user_allow_other`).MatchString(h.UserConf) {
			add("allow-other", Note, "/etc/fuse.conf does not permit --allow-other for non-root users", "add the line user_allow_other to /etc/fuse.conf")
		}
	}
	switch {
	case found:
		add("fusermount3", OK, path, "")
	case h.Root:
		add("fusermount3", Note, "not found; not needed as root", "apt-get install fuse3")
	default:
		add("fusermount3", Missing, "not found; required for non-root users", "apt-get install fuse3")
	}
}

func (h Host) pages(add adder) {
	const name = "proc/sys/fs/fuse/max_pages_limit"
	b, err := fs.ReadFile(h.Sys, name)
	if err != nil {
		add("request size", Note, "/"+name+" is missing (kernel before 6.13): requests are limited to 1 MiB", "")
		return
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		add("request size", Warn, fmt.Sprintf("/%s holds %q", name, b), "")
		return
	}
	state := OK
	if n < wantPages {
		state = Warn
	}
	add("request size", state, fmt.Sprintf("max_pages_limit %d: requests up to %d KiB", n, n*4),
		fmt.Sprintf("sysctl fs.fuse.max_pages_limit=%d", wantPages))
}

func (h Host) disk(add adder) {
	free, total, err := h.Free()
	if err != nil {
		add("free disk", Warn, err.Error(), "")
		return
	}
	state := OK
	switch {
	case free < needFree:
		state = Missing
	case free < wantFree:
		state = Warn
	}
	add("free disk", state, fmt.Sprintf("%d MiB of %d MiB", free>>20, total>>20), "free some space, or choose another disk with --data")
}

// mappings checks that the metadata could fill the disk. A metadata server keeps each of its tables mapped.
func (h Host) mappings(add adder) {
	const tableSize, linuxDefault, ample = 2 << 20, 65530, 1 << 20
	text, _ := fs.ReadFile(h.Sys, "proc/sys/vm/max_map_count") // a missing file is no number either
	limit, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	if err != nil {
		add("memory maps", Note, "cannot read vm.max_map_count", "")
		return
	}
	state := OK
	_, total, _ := h.Free() // disk reports its error
	if limit < linuxDefault {
		state = Warn
	} else if limit < min(ample, total/tableSize) {
		state = Note
	}
	add("memory maps", state, fmt.Sprintf("vm.max_map_count %d: a metadata server can store up to %d GiB", limit, limit*tableSize>>30),
		fmt.Sprintf("sysctl vm.max_map_count=%d", ample))
}

// features is the kernel table of docs/reference/consistency.md, for this host. offer and fromFiles are nil if they could not be tried.
func features(major, minor int, offer *kernel.Offer, fromFiles *bool) []Feature {
	table := []Feature{
		{Name: "RESEND", Since: "6.9", For: "a mount outlives its daemon"},
		{Name: "EROFS from files", Since: "6.12", For: "images as read-only layers"},
		{Name: "FUSE idmapping", Since: "6.12", For: "mounts in user namespaces"},
		{Name: "INC_EPOCH", Since: "6.16", For: "bulk invalidation of cached names"},
	}
	for i := range table {
		a, b := version(table[i].Since)
		table[i].Here = atLeast(major, minor, a, b)
	}
	found := func(f *Feature, here bool) { f.Here, f.Tried = here, true }
	if offer != nil {
		found(&table[0], offer.Resend)
		found(&table[2], offer.MapsIDs)
		found(&table[3], offer.IncEpoch)
	}
	if fromFiles != nil {
		found(&table[1], *fromFiles)
	}
	if !table[0].Here {
		table[0].For += "; without it, drives are mounted again and open files fail"
	}
	return table
}

// version reads "6.1.0-30-amd64" as 6, 1; what is no number is 0.
func version(release string) (major, minor int) {
	parts := strings.FieldsFunc(release, func(r rune) bool { return r < '0' || r > '9' })
	if len(parts) > 0 {
		major, _ = strconv.Atoi(parts[0])
	}
	if len(parts) > 1 {
		minor, _ = strconv.Atoi(parts[1])
	}
	return major, minor
}

func atLeast(major, minor, wantMajor, wantMinor int) bool {
	return major > wantMajor || major == wantMajor && minor >= wantMinor
}
