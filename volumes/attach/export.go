package attach

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
	"agentdrive/volumes/internal/nbd"
)

var _ nbd.SparseDevice = (*volumes.Disk)(nil)

// export is the frontend for NBD clients.
type export struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// checkSocket refuses to replace anything but a socket that nobody listens on.
func checkSocket(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return os.MkdirAll(filepath.Dir(path), 0o755)
	} else if err != nil {
		return err
	}
	if info.Mode().Type() == fs.ModeSocket {
		conn, err := net.Dial("unix", path)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil
		} else if err == nil {
			conn.Close()
		}
	}
	return errs.E("", errs.Exist, path+" is in use", nil).WithHint("choose another path for the socket")
}

func startExport(ctx context.Context, disk *volumes.Disk, r Request, log *slog.Logger) (frontend, error) {
	listener, err := ctl.Socket(r.Socket, 0o600)
	if err != nil {
		return nil, err
	}
	e := &export{done: make(chan struct{})}
	ctx, e.cancel = context.WithCancel(ctx)
	go func() {
		defer close(e.done)
		server := &nbd.Export{Name: r.Name, Device: disk, ReadOnly: r.ReadOnly, Log: log}
		if err := errors.Join(server.Serve(ctx, listener), os.Remove(r.Socket)); err != nil {
			log.Error("the NBD server failed", "err", err)
		}
	}()
	return e, nil
}

// grow has nothing to do: NBD clients learn the size when they connect.
func (e *export) grow(context.Context) error { return nil }

func (e *export) stop(stopOptions) error {
	e.cancel()
	<-e.done
	return nil
}
