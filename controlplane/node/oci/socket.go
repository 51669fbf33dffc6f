package oci

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/errs"
)

// The API's socket lies in the sandbox's record, where the sandbox has no way to
// it: it inherits the open descriptor only, and cannot put something else in
// its place. Both ends are made in the sandbox's network namespace, because a
// socket tells about the network of its maker.

const socketName = "api.sock"

// socket makes a unix socket in the network namespace and lets f bind or
// connect it to the socket file in dir.
func socket(ns *os.File, dir string, f func(fd int, addr unix.Sockaddr) error) (*os.File, error) {
	at, err := os.Open(dir) // the path may be longer than an address can be
	if err != nil {
		return nil, err
	}
	defer at.Close()
	addr := &unix.SockaddrUnix{Name: filepath.Join(fmt.Sprintf("/proc/self/fd/%d", at.Fd()), socketName)}
	fd := -1
	err = thread.Run(func() error {
		if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		fd, err = unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := f(fd, addr); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), socketName), nil
}

func listen(ns *os.File, dir string) (*os.File, error) {
	return socket(ns, dir, func(fd int, addr unix.Sockaddr) error {
		if err := unix.Bind(fd, addr); err != nil {
			return err
		}
		return unix.Listen(fd, unix.SOMAXCONN)
	})
}

func (r *Runtime) dial(ctx context.Context, rec record) (net.Conn, error) {
	id := rec.ID
	if ctx.Err() != nil {
		return nil, errs.E("sandbox.dial", errs.Canceled, "", ctx.Err())
	}
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", rec.PID))
	if err != nil {
		return nil, errs.E("sandbox.dial", errs.Unavailable, id+" has ended", err)
	}
	defer ns.Close()
	if rec.Gofer != 0 {
		conn, err := dialGuest(ns)
		if err != nil {
			return nil, errs.E("sandbox.dial", errs.Unavailable, id, err)
		}
		return conn, nil
	}
	file, err := socket(ns, r.path(id), unix.Connect)
	if err != nil {
		return nil, errs.E("sandbox.dial", errs.Unavailable, id, err)
	}
	defer file.Close() // FileConn takes a copy
	conn, err := net.FileConn(file)
	if err != nil {
		return nil, errs.E("sandbox.dial", errs.IO, id, err)
	}
	return conn, nil
}

// healthy waits for the first answer of a sandbox's server. The socket listens
// already, so the request waits in its queue, and fails when the server dies.
func (r *Runtime) healthy(ctx context.Context, rec record) error {
	if rec.Gofer != 0 {
		if err := r.awaitGuest(ctx, rec); err != nil {
			return err
		}
	}
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return r.dial(ctx, rec) },
	}}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://sandbox/health", nil)
	if err != nil {
		return err
	}
	answer, err := client.Do(request)
	if err != nil {
		return err
	}
	if err := answer.Body.Close(); err != nil {
		return err
	}
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("health: %s", answer.Status)
	}
	return nil
}
