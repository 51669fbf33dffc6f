package nbd

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"sync"

	"agentdrive/internal/errs"
)

const (
	requestMagic = 0x25609513

	cmdRead        = 0
	cmdWrite       = 1
	cmdDisconnect  = 2
	cmdFlush       = 3
	cmdTrim        = 4
	cmdWriteZeroes = 6
	cmdBlockStatus = 7

	cmdFlagFUA = 1 << 0
	// cmdFlagNoHole asks to keep a range allocated so that writing it cannot run
	// out of space. Every write takes new space here, so it changes nothing.
	cmdFlagNoHole    = 1 << 1
	cmdFlagOneExtent = 1 << 3

	errPermission = 1
	errIO         = 5
	errInvalid    = 22
	errNoSpace    = 28
)

type request struct {
	Magic          uint32
	Flags, Command uint16
	Cookie, Offset uint64
	Length         uint32
}

// transmit executes requests concurrently until the client disconnects.
func (c *connection) transmit(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	for {
		var r request
		if err := binary.Read(c.in, be, &r); err != nil {
			return err
		}
		if r.Magic != requestMagic || r.Command == cmdWrite && r.Length > maxPayload {
			return fmt.Errorf("malformed request: command %d of %d bytes", r.Command, r.Length)
		}
		if r.Command == cmdDisconnect {
			return nil
		}
		code, payload := c.validate(r), int64(0)
		if r.Command == cmdWrite || r.Command == cmdRead && code == 0 {
			payload = int64(r.Length)
		}
		if err := c.memory.Acquire(ctx, max(payload, minWeight)); err != nil {
			return err
		}
		data := make([]byte, payload)
		if r.Command == cmdWrite {
			if _, err := io.ReadFull(c.in, data); err != nil {
				return err
			}
		}
		running.Go(func() {
			defer c.memory.Release(max(payload, minWeight))
			var result []byte
			if code == 0 {
				result, code = c.execute(ctx, r, data)
			}
			// A broken connection also fails the next read, which reports it.
			_ = c.reply(r, code, result)
		})
	}
}

// validate returns the error code of a request that must not be executed, or 0.
func (c *connection) validate(r request) uint32 {
	size := c.Device.Size()
	outside := r.Offset > size || uint64(r.Length) > size-r.Offset
	writes := r.Command == cmdWrite || r.Command == cmdWriteZeroes
	flags := uint16(cmdFlagFUA | cmdFlagNoHole)
	if r.Command == cmdBlockStatus {
		flags |= cmdFlagOneExtent
	}
	switch {
	case r.Command == cmdBlockStatus && (c.sparse == nil || r.Length == 0):
		return errInvalid
	case c.ReadOnly && (writes || r.Command == cmdTrim):
		return errPermission
	case outside && writes:
		return errNoSpace
	case outside, r.Flags&^flags != 0, r.Command == cmdRead && r.Length > maxPayload:
		return errInvalid
	}
	return 0
}

func (c *connection) execute(ctx context.Context, r request, data []byte) (result []byte, code uint32) {
	var err error
	switch r.Command {
	case cmdRead:
		result, err = data, c.Device.Read(ctx, data, r.Offset)
	case cmdBlockStatus:
		result, err = c.blockStatus(ctx, r)
	case cmdWrite:
		err = c.Device.Write(ctx, data, r.Offset)
	case cmdTrim, cmdWriteZeroes:
		err = c.Device.Discard(ctx, r.Offset, uint64(r.Length))
	case cmdFlush:
	default:
		return nil, errInvalid
	}
	if err == nil && (r.Command == cmdFlush || r.Flags&cmdFlagFUA != 0) {
		err = c.Device.Flush(ctx)
	}
	if err == nil {
		return result, 0
	}
	c.Log.Error("volume I/O failed", "command", r.Command, "offset", r.Offset, "err", err)
	if errs.Is(err, errs.NoSpace) {
		return nil, errNoSpace
	}
	return nil, errIO
}
