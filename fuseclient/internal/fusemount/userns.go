package fusemount

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

// A file system belongs to the user namespace in which it was made, and a
// process with threads, such as any Go program, cannot enter one. So a child
// is forked that enters it, makes the file system and ends. It shares our table
// of descriptors: what it opened is ours. It never returns to Go code that may
// touch the runtime: all it does is one function of system calls.

// insideStep is what the child was doing when a call failed.
type insideStep uint32

const (
	stepNone insideStep = iota
	stepEnter
	stepMounts
	stepDevice
	stepOpen
	stepOptions
	stepCreate
	stepTree
)

var stepNames = map[insideStep]string{
	stepEnter: "entering the user namespace", stepMounts: "a mount namespace of its own",
	stepDevice: "opening " + Device, stepOpen: "fsopen", stepOptions: "options",
	stepCreate: "creating the file system", stepTree: "fsmount",
}

// inside is the child's work, prepared so that it needs no memory.
type inside struct {
	users, answer int
	device, fuse  *byte
	options       [][2]*byte // value nil: a flag
	attrs         int
	fdKey         *byte
	fdText        [12]byte
	out           [16]byte // step, errno, device, tree
}

// NewTreeInside makes a file system that belongs to the user namespace users.
func NewTreeInside(cfg Options, users int) (dev, tree int, err error) {
	const op = "kernel.mount"
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return -1, -1, errs.E(op, errs.IO, "pipe", err)
	}
	defer func() { err = errors.Join(err, unix.Close(pipe[0])) }()
	w := &inside{users: users, answer: pipe[1], attrs: cfg.attributes()}
	text := func(s string) *byte {
		p, perr := unix.BytePtrFromString(s)
		err = errors.Join(err, perr)
		return p
	}
	w.device, w.fuse, w.fdKey = text(Device), text("fuse"), text("fd")
	for _, o := range cfg.options(0) {
		switch {
		case o[0] == "fd":
		case o[1] == "":
			w.options = append(w.options, [2]*byte{text(o[0]), nil})
		default:
			w.options = append(w.options, [2]*byte{text(o[0]), text(o[1])})
		}
	}
	if err != nil {
		return -1, -1, errors.Join(errs.E(op, errs.Invalid, "options", err), unix.Close(pipe[1]))
	}
	pid, err := forkInside(w)
	if err != nil {
		return -1, -1, errors.Join(errs.E(op, errs.IO, "fork", err), unix.Close(pipe[1]))
	}
	// The answer fits into the pipe. Its write end is in the shared table, so a
	// child that was killed closes nothing: its end is waited for first.
	err = errors.Join(reap(pid), unix.Close(pipe[1]))
	var out [16]byte
	n, rerr := unix.Read(pipe[0], out[:])
	if rerr != nil || n != len(out) {
		return -1, -1, errors.Join(errs.E(op, errs.IO, "the mount helper exited early", rerr), err)
	}
	e := binary.NativeEndian
	dev, tree = int(int32(e.Uint32(out[8:]))), int(int32(e.Uint32(out[12:])))
	if step := insideStep(e.Uint32(out[:])); step != stepNone {
		if dev >= 0 {
			err = errors.Join(err, unix.Close(dev))
		}
		return -1, -1, errors.Join(errs.E(op, errs.Unsupported, "mount within a user namespace: "+stepNames[step], syscall.Errno(e.Uint32(out[4:]))), err)
	}
	return dev, tree, err
}

func reap(pid int) error {
	for {
		_, err := unix.Wait4(pid, nil, 0, nil)
		if err == nil {
			return nil
		}
		if !errors.Is(err, unix.EINTR) {
			return errs.E("kernel.mount", errs.IO, "wait", os.NewSyscallError("wait4", err))
		}
	}
}

// forkInside starts the child. Signals are blocked around the fork: the child
// could not handle one.
func forkInside(w *inside) (int, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var all, old unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	if err := unix.PthreadSigmask(unix.SIG_SETMASK, &all, &old); err != nil {
		return 0, err
	}
	pid, e := forkChild(w)
	err := unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil)
	runtime.KeepAlive(w)
	if e != 0 {
		return 0, fmt.Errorf("clone: %w", e)
	}
	return int(pid), err
}

//go:norace
//go:nosplit
//go:noinline
func forkChild(w *inside) (uintptr, syscall.Errno) {
	pid, _, e := syscall.RawSyscall6(unix.SYS_CLONE, unix.CLONE_FILES|uintptr(unix.SIGCHLD), 0, 0, 0, 0, 0)
	if e != 0 || pid != 0 {
		return pid, e
	}
	w.work()
	syscall.RawSyscall6(unix.SYS_WRITE, uintptr(w.answer), uintptr(unsafe.Pointer(&w.out)), 16, 0, 0, 0)
	for {
		syscall.RawSyscall6(unix.SYS_EXIT_GROUP, 0, 0, 0, 0, 0, 0)
	}
}

// work makes the file system. It runs in the child.
//
//go:norace
//go:nosplit
//go:noinline
func (w *inside) work() {
	w.put(8, ^uint32(0))
	if _, _, e := syscall.RawSyscall6(unix.SYS_SETNS, uintptr(w.users), unix.CLONE_NEWUSER, 0, 0, 0, 0); e != 0 {
		w.fail(stepEnter, e)
		return
	}
	if _, _, e := syscall.RawSyscall6(unix.SYS_UNSHARE, unix.CLONE_NEWNS, 0, 0, 0, 0, 0); e != 0 {
		w.fail(stepMounts, e)
		return
	}
	dev, _, e := syscall.RawSyscall6(unix.SYS_OPENAT, uintptr(^uint(99)), uintptr(unsafe.Pointer(w.device)), unix.O_RDWR|unix.O_CLOEXEC, 0, 0, 0)
	if e != 0 {
		w.fail(stepDevice, e)
		return
	}
	w.put(8, uint32(dev))
	fs, _, e := syscall.RawSyscall6(unix.SYS_FSOPEN, uintptr(unsafe.Pointer(w.fuse)), unix.FSOPEN_CLOEXEC, 0, 0, 0, 0)
	if e != 0 {
		w.fail(stepOpen, e)
		return
	}
	if e := w.configure(fs, dev); e != 0 {
		w.fail(stepOptions, e)
	} else if _, _, e := syscall.RawSyscall6(unix.SYS_FSCONFIG, fs, unix.FSCONFIG_CMD_CREATE, 0, 0, 0, 0); e != 0 {
		w.fail(stepCreate, e)
	} else if tree, _, e := syscall.RawSyscall6(unix.SYS_FSMOUNT, fs, unix.FSMOUNT_CLOEXEC, uintptr(w.attrs), 0, 0, 0); e != 0 {
		w.fail(stepTree, e)
	} else {
		w.put(12, uint32(tree))
	}
	syscall.RawSyscall6(unix.SYS_CLOSE, fs, 0, 0, 0, 0, 0)
}

// configure sets the options, the descriptor of the device last.
//
//go:norace
//go:nosplit
//go:noinline
func (w *inside) configure(fs, dev uintptr) syscall.Errno {
	for i := range w.options {
		cmd := uintptr(unix.FSCONFIG_SET_STRING)
		if w.options[i][1] == nil {
			cmd = unix.FSCONFIG_SET_FLAG
		}
		if _, _, e := syscall.RawSyscall6(unix.SYS_FSCONFIG, fs, cmd,
			uintptr(unsafe.Pointer(w.options[i][0])), uintptr(unsafe.Pointer(w.options[i][1])), 0, 0); e != 0 {
			return e
		}
	}
	at := len(w.fdText) - 1 // the last byte stays zero
	for n := dev; at > 0; n /= 10 {
		at--
		w.fdText[at] = byte('0' + n%10)
		if n < 10 {
			break
		}
	}
	_, _, e := syscall.RawSyscall6(unix.SYS_FSCONFIG, fs, unix.FSCONFIG_SET_STRING,
		uintptr(unsafe.Pointer(w.fdKey)), uintptr(unsafe.Pointer(&w.fdText[at])), 0, 0)
	return e
}

//go:norace
//go:nosplit
func (w *inside) fail(step insideStep, e syscall.Errno) {
	w.put(0, uint32(step))
	w.put(4, uint32(e))
}

//go:norace
//go:nosplit
func (w *inside) put(at int, v uint32) {
	*(*uint32)(unsafe.Pointer(&w.out[at])) = v
}
