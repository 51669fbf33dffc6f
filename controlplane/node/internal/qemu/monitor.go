package qemu

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Monitor is a QMP connection.
type Monitor struct {
	ctx   context.Context
	conn  *net.UnixConn
	lines *bufio.Scanner
}

// WithMonitor calls use and closes conn.
func WithMonitor(ctx context.Context, conn *net.UnixConn, use func(*Monitor) error) error {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	m := &Monitor{ctx, conn, bufio.NewScanner(conn)}
	if err := m.run("qmp_capabilities", "{}"); err != nil {
		return err
	}
	return use(m)
}

// result has the fields of query-migrate and query-cpu-model-expansion; other commands return none.
type result struct {
	Status string
	Error  string `json:"error-desc"`
	Model  struct{ Props map[string]json.RawMessage }
}

func (m *Monitor) call(command, arguments string, rights []byte) (*result, error) {
	_, _, err := m.conn.WriteMsgUnix(fmt.Appendf(nil, `{"execute":%q,"arguments":%s}`, command, arguments), rights, nil)
	for err == nil && m.lines.Scan() {
		var message struct {
			Return *result
			Error  *struct{ Desc string }
		}
		err = json.Unmarshal(m.lines.Bytes(), &message)
		if message.Error != nil {
			return nil, fmt.Errorf("QEMU %s: %s", command, message.Error.Desc)
		} else if message.Return != nil {
			return message.Return, err
		}
	}
	return nil, fmt.Errorf("QEMU %s: %w", command, cmp.Or(m.ctx.Err(), err, m.lines.Err(), io.ErrUnexpectedEOF))
}

func (m *Monitor) run(command, arguments string) error {
	_, err := m.call(command, arguments, nil)
	return err
}

// Pause stops the guest's processors and flushes its disks.
func (m *Monitor) Pause() error { return m.run("stop", "{}") }

// Continue starts the guest's processors.
func (m *Monitor) Continue() error { return m.run("cont", "{}") }

// Resize tells the guest that a disk has grown.
func (m *Monitor) Resize(disk int, size int64) error {
	return m.run("block_resize", fmt.Sprintf(`{"node-name":"disk%d","size":%d}`, disk, size))
}

// Save writes the memory and device state of a paused guest, unless it exceeds limit bytes.
func (m *Monitor) Save(w io.Writer, limit int64) error {
	if err := m.run("migrate-set-parameters", `{"max-bandwidth":100000000000}`); err != nil {
		return err
	}
	return m.migrate("migrate", func(stream *os.File) error {
		n, err := io.Copy(w, io.LimitReader(stream, limit))
		if n == limit {
			return fmt.Errorf("QEMU's state exceeds %d bytes", limit)
		}
		return err
	})
}

// Load reads what Save wrote. QEMU prints the reason and exits if it cannot use it.
func (m *Monitor) Load(state io.Reader) error {
	return m.migrate("migrate-incoming", func(stream *os.File) error {
		_, err := io.Copy(stream, state)
		return err
	})
}

func (m *Monitor) migrate(command string, transfer func(*os.File) error) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	stream := os.NewFile(uintptr(pair[0]), "QEMU")
	defer stream.Close()
	defer context.AfterFunc(m.ctx, func() { stream.Close() })()
	_, err = m.call("getfd", `{"fdname":"state"}`, unix.UnixRights(pair[1]))
	if err := errors.Join(err, unix.Close(pair[1])); err != nil {
		return err
	}
	if err := m.run(command, `{"uri":"fd:state"}`); err != nil {
		return err
	}
	return errors.Join(transfer(stream), stream.Close(), m.awaitMigration())
}

func (m *Monitor) awaitMigration() error {
	for ; ; time.Sleep(5 * time.Millisecond) {
		switch r, err := m.call("query-migrate", "{}", nil); {
		case err != nil || r.Status == "completed":
			return err
		case r.Status == "failed" || r.Status == "cancelled":
			return fmt.Errorf("QEMU could not transfer the guest's state: %s", r.Error)
		}
	}
}
