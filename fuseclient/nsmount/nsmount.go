// Package nsmount puts mounts into the mount namespace of another process, such
// as the first one of a running sandbox, and takes them away.
//
// Paths are resolved as that process would, and never leave what it sees:
// component by component from its root, symbolic links by their text. Nothing
// is ever looked up by this process inside a file system that it serves: it would
// wait for itself. A helper does that (see Inside). Directories that are missing are made in the name of whoever owns
// the directory above, if the sandbox knows him, else of its root; so the
// sandbox can do with them as it likes, and gets nothing that it could not have
// made.
//
// It needs root. Safe for concurrent use.
//
// This package is not a supported API.
package nsmount

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Space is what a process sees: its mounts, its root, its users. It keeps them
// alive until Close.
type Space struct {
	pid               int
	mounts, users, at int // descriptors: namespaces, root directory
	own               bool
	id                uint64
	uids, gids        idMap
	inside            Inside
	helps             bool // this process is a helper
	below             bool // at is the root of a tree, see Below
}

// Open returns the space of a process. errs.NotExist: it does not run;
// errs.Invalid: it sees the mounts of this process, which are not to be changed.
func Open(pid int, in Inside) (*Space, error) { return open(pid, in, false) }

// OpenHost returns the space of this process.
func OpenHost(in Inside) (*Space, error) { return open(os.Getpid(), in, true) }

func open(pid int, in Inside, host bool) (*Space, error) {
	if in.Served == nil {
		in.Served = func(string) bool { return false }
	}
	s := &Space{pid: pid, mounts: -1, users: -1, at: -1, inside: in}
	if err := s.open(host); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Space) open(host bool) error {
	proc := "/proc/" + strconv.Itoa(s.pid)
	for _, f := range []struct {
		fd    *int
		name  string
		flags int
	}{
		{&s.mounts, "/ns/mnt", unix.O_RDONLY},
		{&s.users, "/ns/user", unix.O_RDONLY},
		{&s.at, "/root", unix.O_PATH | unix.O_DIRECTORY},
	} {
		fd, err := unix.Open(proc+f.name, f.flags|unix.O_CLOEXEC, 0)
		if err != nil {
			return gone(s.pid, err)
		}
		*f.fd = fd
	}
	var err error
	if s.id, err = inode(s.mounts); err != nil {
		return err
	}
	if theirs, err := another("mnt", s.mounts); err != nil || !theirs && !host {
		return errors.Join(err, errs.E("nsmount.open", errs.Invalid, fmt.Sprintf("process %d has no separate mount namespace", s.pid), nil))
	}
	if s.own, err = another("user", s.users); err != nil {
		return err
	}
	if s.uids, err = readMap(proc + "/uid_map"); err != nil {
		return gone(s.pid, err)
	}
	if s.gids, err = readMap(proc + "/gid_map"); err != nil {
		return gone(s.pid, err)
	}
	return nil
}

func gone(pid int, err error) error {
	kind := errs.IO
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) {
		kind = errs.NotExist
	}
	return errs.E("nsmount.open", kind, fmt.Sprintf("process %d", pid), err)
}

func inode(fd int) (uint64, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return 0, errs.E("nsmount.open", errs.IO, "namespace", err)
	}
	return st.Ino, nil
}

// another tells whether a namespace is not the one this process is in.
func another(kind string, fd int) (bool, error) {
	var own unix.Stat_t
	if err := unix.Stat("/proc/self/ns/"+kind, &own); err != nil {
		return false, errs.E("nsmount.open", errs.IO, "/proc/self/ns/"+kind, err)
	}
	theirs, err := inode(fd)
	return theirs != own.Ino, err
}

// ID is the number of the mount namespace, which no other has while it lives.
func (s *Space) ID() uint64 { return s.id }

// Users is the descriptor of the user namespace, or -1 if it is the host's. It
// stays s's.
func (s *Space) Users() int {
	if !s.own {
		return -1
	}
	return s.users
}

// Below is the space as it would be seen from the root of a tree that was attached with
// Place.Beneath, which stays the caller's. It ends with s and is not closed.
func (s *Space) Below(tree int) *Space {
	b := *s
	b.at, b.below = tree, true
	return &b
}

// Close lets go of the space.
func (s *Space) Close() error {
	var all []error
	for _, fd := range []*int{&s.mounts, &s.users, &s.at} {
		if *fd >= 0 {
			all = append(all, unix.Close(*fd))
			*fd = -1
		}
	}
	return errors.Join(all...)
}

// Found is a mount that stands at a place.
type Found struct {
	Device string // "major:minor"
	Type   string // "fuse.agentdrive"; "" if it went meanwhile
}

// Look tells what is mounted on exactly path; nil: nothing, or there is no such
// directory.
func (s *Space) Look(ctx context.Context, path string) (*Found, error) {
	w, err := s.walk(path, false)
	if errors.Is(err, errInside) {
		if err := w.close(); err != nil {
			return nil, err
		}
		return s.help(ctx, order{Do: "look", Path: path}, -1, Place{})
	}
	if errs.Is(err, errs.NotExist) || errs.Is(err, errs.NotDir) {
		return nil, w.close()
	}
	if err != nil {
		return nil, errors.Join(err, w.close())
	}
	f, err := s.found(w)
	return f, errors.Join(err, w.close())
}

func (s *Space) found(w *walk) (*Found, error) {
	top, above := w.top(), w.above()
	if top.mount == above.mount {
		return nil, nil
	}
	f := &Found{Device: top.device}
	all, err := procfs.MountsOf(strconv.Itoa(s.pid))
	if err != nil {
		return nil, err
	}
	for _, m := range all {
		if m.ID == top.mount {
			f.Type = m.Type
		}
	}
	return f, nil
}

// Place is where a tree goes.
type Place struct {
	Path string
	// Instead is the device of a mount that may stand there. The tree takes its
	// place, and nobody sees the directory beneath in between.
	Instead string
	// Beneath leaves that mount on top of the tree, until the caller detaches it.
	Beneath bool
	// Hold is told where the directory lies, before something is mounted there, if
	// that is inside a file system which the caller serves. It is to keep the
	// directory and the way there, and can refuse.
	Hold func(ctx context.Context, s Spot) error
}

// Attach moves a tree (see move_mount(2)) to a place and makes the directory if it
// is missing. Over a mount that stands there it fails with errs.Exist, unless
// that is to be replaced.
func (s *Space) Attach(ctx context.Context, tree int, p Place) error {
	err := onThread(func() error {
		w, err := s.walk(p.Path, true)
		switch {
		case err != nil:
		case s.helps:
			err = s.attachHeld(ctx, w, tree, p)
		default:
			err = s.attach(w, tree, p)
		}
		if err != nil {
			w.unmake()
		}
		return errors.Join(err, w.close())
	})
	if errors.Is(err, errInside) {
		_, err = s.help(ctx, order{Do: "attach", Path: p.Path, Device: p.Instead, Beneath: p.Beneath}, tree, p)
	}
	return err
}

// moveMountBeneath is MOVE_MOUNT_BENEATH of linux/mount.h: below the mount that
// stands there.
const moveMountBeneath = 0x200

func (s *Space) attach(w *walk, tree int, p Place) error {
	const op = "nsmount.attach"
	top, path := w.top(), p.Path
	occupied := top.mount != w.above().mount
	if occupied && top.device != p.Instead {
		return errs.E(op, errs.Exist, path+" is a mount point already", nil)
	}
	if err := unix.Setns(s.mounts, unix.CLONE_NEWNS); err != nil {
		return errs.E(op, errs.IO, "entering the mount namespace", err)
	}
	flags := unix.MOVE_MOUNT_F_EMPTY_PATH | unix.MOVE_MOUNT_T_EMPTY_PATH
	if occupied {
		if unix.MoveMount(tree, "", top.fd, "", flags|moveMountBeneath) == nil {
			if p.Beneath {
				return nil
			}
			return w.unmount()
		}
		// Before Linux 6.5 the new mount covers the old one.
	}
	if err := unix.MoveMount(tree, "", top.fd, "", flags); err != nil {
		return errs.E(op, errs.IO, path, err)
	}
	return nil
}

// Detach takes the mount of a device away from path, also while files are open.
// errs.NotExist: it is not there.
func (s *Space) Detach(ctx context.Context, path, device string) error {
	err := onThread(func() error {
		w, err := s.walk(path, false)
		if err == nil && (w.top().mount == w.above().mount || w.top().device != device) {
			err = errs.E("nsmount.detach", errs.NotExist, path+" shows something else", nil)
		}
		if err == nil {
			if err = unix.Setns(s.mounts, unix.CLONE_NEWNS); err != nil {
				err = errs.E("nsmount.detach", errs.IO, "entering the mount namespace", err)
			}
		}
		if err == nil {
			err = w.unmount()
		}
		return errors.Join(err, w.close())
	})
	if errors.Is(err, errInside) {
		_, err = s.help(ctx, order{Do: "detach", Path: path, Device: device}, -1, Place{})
	}
	return err
}

// onThread runs fn on a thread of its own that may change its namespaces and
// file-system user: it ends afterwards.
func onThread(fn func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		if unix.Gettid() == unix.Getpid() {
			// The first thread of a process cannot end, and /proc/self shows
			// its namespaces. It is held here while another does the work.
			err := onThread(fn)
			runtime.UnlockOSThread()
			done <- err
			return
		}
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			done <- errs.E("nsmount.thread", errs.IO, "unshare", err)
			return
		}
		done <- fn()
	}()
	return <-done
}

// idMap translates ids of a user namespace: see user_namespaces(7).
type idMap []idRange

type idRange struct{ inside, outside, n uint32 }

func readMap(name string) (idMap, error) {
	b, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	return parseMap(string(b)), nil
}

// parseMap skips what is not a line of three numbers.
func parseMap(text string) idMap {
	var m idMap
	for line := range strings.Lines(text) {
		var v [3]uint32
		f := strings.Fields(line)
		ok := len(f) == len(v)
		for i := 0; ok && i < len(v); i++ {
			n, err := strconv.ParseUint(f[i], 10, 32)
			v[i], ok = uint32(n), err == nil
		}
		if ok {
			m = append(m, idRange{v[0], v[1], v[2]})
		}
	}
	return m
}

// knows tells whether an id of the host has a number in the namespace.
func (m idMap) knows(id uint32) bool {
	return slices.ContainsFunc(m, func(r idRange) bool { return id >= r.outside && id-r.outside < r.n })
}

// root is the host's id of the namespace's 0, or its first.
func (m idMap) root() uint32 {
	for _, r := range m {
		if r.inside == 0 {
			return r.outside
		}
	}
	if len(m) > 0 {
		return m[0].outside
	}
	return 0
}
