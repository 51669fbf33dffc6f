package fusetransport

import (
	"encoding/binary"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
)

// CapResend is FUSE_HAS_RESEND (Linux 6.9), a flag of the kernel's INIT request.
const CapResend = 1 << 39

// Names of the descriptors that a keeper keeps. It needs both: closing either would
// abort the requests that were read from it.
const (
	heldDevice = "fuse"
	heldClone  = "fuse-clone"
)

// Keep gives the connection to a keeper, until Sever or Close.
func (c *Conn) Keep(held *keeper.Scope) error {
	c.held = held
	if c.dev.poll >= 0 {
		if err := held.KeepFD(heldClone, c.dev.poll); err != nil {
			return err
		}
	}
	return held.KeepFD(heldDevice, c.dev.fd)
}

// TakeOver continues a connection that a previous daemon has kept with the same cfg.
// Call Resend before Start.
func TakeOver(held *keeper.Scope, cfg Config) (*Conn, error) {
	fd, err := held.FD(heldDevice)
	if fd < 0 {
		return nil, errs.E("fuse.takeover", errs.NotExist, "the keeper has no connection", err)
	}
	spin := cfg.Spin
	if !cfg.Sparing {
		cfg.Spin = 0 // no second clone
	}
	c, err := New(fd, cfg)
	if err != nil {
		return nil, err
	}
	if c.dev.poll, err = held.FD(heldClone); err != nil {
		return nil, errors.Join(err, c.Close())
	} else if c.dev.poll >= 0 {
		c.dev.spin = spin
	}
	return c, nil
}

// Resend makes the kernel deliver all unanswered requests again, with the top bit of
// their number set. From then on, Sever and Close also end the keeper's copy.
func (c *Conn) Resend(held *keeper.Scope) error {
	const notifyResend = 7
	var msg [16]byte
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)))
	binary.NativeEndian.PutUint32(msg[4:], notifyResend)
	if _, err := unix.Write(c.dev.fd, msg[:]); err != nil && !c.Aborting() {
		return os.NewSyscallError("FUSE_NOTIFY_RESEND", err)
	}
	c.held = held
	return nil
}

// Kept reports whether a keeper has a connection.
func Kept(held *keeper.Scope) bool { return held.Has(heldDevice) }
