package keeper

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/sys"
)

// The two processes exchange JSON messages over a SOCK_SEQPACKET pair, each with at
// most one descriptor. A keeper may serve a later version of the program, so existing
// operations must keep their meaning.
const (
	opHello   = "hello"   // Pid, and the sentinel
	opKeep    = "keep"    // Name, and Data or a descriptor; in both directions
	opDrop    = "drop"    // Name is a prefix
	opReady   = "ready"   // from the keeper: all items were sent
	opDisarm  = "disarm"  // do not restart the daemon
	opProgram = "program" // Name is the program of the next daemon
)

const (
	socketFD   = 4 // in the child; descriptor 3, background.ReadyFD, is /dev/null
	socketEnv  = "_AGENTDRIVE_INHERITED"
	maxMessage = 64 << 10
	selfExe    = "/proc/self/exe"

	restartPause = 100 * time.Millisecond // after a failure that may repeat
)

type message struct {
	Op   string          `json:"op"`
	Name string          `json:"name,omitempty"`
	Pid  int             `json:"pid,omitempty"`
	Data json.RawMessage `json:"data,omitempty"`
}

type item struct {
	data json.RawMessage
	fd   descriptor
}

// descriptor is a file descriptor, or 0 for none. An os.File would register a FUSE
// device with the runtime's poller, and every request would wake this process.
type descriptor int

func (d descriptor) close() {
	if d != 0 {
		unix.Close(int(d))
	}
}

func dup(fd int) (int, error) {
	fd, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, unix.Stderr+1)
	return fd, os.NewSyscallError("dup", err)
}

// start runs the other process and returns the socket that leads to it.
func start(cmd *exec.Cmd) (*os.File, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|sys.SockCloexec, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "keeper"), os.NewFile(uintptr(pair[1]), "keeper")
	defer theirs.Close()
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err == nil {
		defer null.Close()
		cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdout, os.Stderr, []*os.File{null, theirs}
		err = cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(err, ours.Close())
	}
	return ours, nil
}

func send(socket *os.File, m message, fd descriptor) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	var rights []byte
	if fd != 0 {
		rights = unix.UnixRights(int(fd))
	}
	for {
		if err := unix.Sendmsg(int(socket.Fd()), b, rights, nil, unix.MSG_NOSIGNAL); !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("sendmsg", err)
		}
	}
}

// receive returns io.EOF when the other end is closed.
func receive(socket *os.File, flags int) (m message, fd descriptor, err error) {
	b, control := make([]byte, maxMessage), make([]byte, unix.CmsgSpace(4))
	n, controlLen, result, _, err := unix.Recvmsg(int(socket.Fd()), b, control, flags|sys.MsgCmsgCloexec)
	switch {
	case errors.Is(err, unix.EINTR), errors.Is(err, unix.ECONNRESET): // the latter precedes the queued messages
		return receive(socket, flags)
	case err != nil:
		return m, 0, os.NewSyscallError("recvmsg", err)
	case n == 0:
		return m, 0, io.EOF
	case result&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0:
		return m, 0, errors.New("a message was truncated; the limit on open files may be too low")
	}
	if list, err := unix.ParseSocketControlMessage(control[:controlLen]); err == nil && len(list) > 0 {
		if fds, err := unix.ParseUnixRights(&list[0]); err == nil && len(fds) > 0 {
			fd = descriptor(fds[0])
		}
	}
	return m, fd, json.Unmarshal(b[:n], &m)
}
