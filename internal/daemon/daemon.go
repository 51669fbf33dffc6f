// Package daemon is the skeleton of the daemons that serve mounts and volumes. A daemon
// holds a lock for as long as it lives, answers on a control socket, and can be replaced
// by another process while its users go on.
//
// A daemon calls Lock, sets up or takes over its work, and calls Listen and then Ready.
// At its end it calls StopListening, cleans up, and calls Unlock.
//
// The packages below this one are its parts: keeper (descriptors that outlive a daemon),
// shmstore (state that does), ctl (the control socket), lockfile, background (starting a
// daemon), procfs and ioflusher.
package daemon

import (
	"context"
	"encoding/json"
	"errors"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
)

// Control operations that every daemon answers.
const (
	opPing    = "ping"
	opRestart = "restart" // argument: the path of the new program
)

// keptLock is the keeper's name for the lock.
const keptLock = "lock"

// Files are the paths by which other processes find a daemon.
type Files struct{ Lock, Socket string }

// FilesAt returns the files whose paths begin with prefix, such as "DIR/KEY.".
func FilesAt(prefix string) Files { return Files{Lock: prefix + "lock", Socket: prefix + "sock"} }

// Service is the work of a daemon.
type Service struct {
	// Handle answers the daemon's own control operations.
	Handle ctl.Handler
	// Restart calls replace at a moment at which another process can take the work over,
	// or says why none can. replace returns only if it fails.
	Restart func(ctx context.Context, replace func() error) error
}

// Process is this process as a daemon. It is not safe for concurrent use.
type Process struct {
	link    *keeper.Link
	scope   *keeper.Scope
	lock    *lockfile.Lock
	service Service
	control *ctl.Server
}

// Lock takes over the previous daemon's lock, or else calls acquire. The keeper has the
// lock in the named scope, so it is never free between two daemons. link may be nil.
func Lock(link *keeper.Link, scope string, acquire func() (*lockfile.Lock, error)) (*Process, error) {
	p := &Process{link: link, scope: link.Scope(scope)}
	file, err := p.scope.File(keptLock)
	if err != nil {
		return nil, err
	}
	if file != nil {
		p.lock, err = lockfile.Adopt(file)
	} else if p.lock, err = acquire(); err == nil {
		err = p.keepLock()
	}
	if err != nil {
		return nil, err
	}
	return p, nil
}

func (p *Process) keepLock() error { return p.scope.KeepFD(keptLock, int(p.lock.File().Fd())) }

// LockPath is the file that is locked. The previous daemon may have moved.
func (p *Process) LockPath() string { return p.lock.File().Name() }

// Listen serves s on the control socket.
func (p *Process) Listen(socket string, s Service) (err error) {
	p.service = s
	p.control, err = ctl.Listen(socket, p.handle)
	return err
}

func (p *Process) handle(ctx context.Context, op string, args json.RawMessage) (any, error) {
	switch op {
	case opPing:
		return nil, nil
	case opRestart:
		program, err := Args[string](op, args)
		if err != nil {
			return nil, err
		}
		return nil, p.service.Restart(ctx, func() error { return p.link.Restart(program) })
	}
	return p.service.Handle(ctx, op, args)
}

// Args decodes the arguments of a control operation.
func Args[T any](op string, args json.RawMessage) (value T, err error) {
	if err := json.Unmarshal(args, &value); err != nil {
		return value, errs.E(op, errs.Invalid, "arguments", err)
	}
	return value, nil
}

// Ready tells the keeper that the daemon serves, and is to be replaced if it dies.
func (p *Process) Ready() { p.link.Ready() }

// Move continues under other files. It calls prepare while it has both sets, and keeps
// the old one if that fails. Otherwise it calls release before it frees the old lock.
func (p *Process) Move(to Files, prepare, release func() error) error {
	lock, err := lockfile.Try(to.Lock)
	if err != nil {
		return err
	}
	control, err := ctl.Listen(to.Socket, p.handle)
	if err != nil {
		return errors.Join(err, lock.Close())
	}
	if err := prepare(); err != nil {
		return errors.Join(err, control.Close(), lock.Close())
	}
	err = p.StopListening()
	old := p.lock
	p.lock, p.control = lock, control
	return errors.Join(err, p.keepLock(), release(), old.Close())
}

// StopListening closes the control socket, and waits until open requests are answered.
func (p *Process) StopListening() error { return p.control.Close() }

// Unlock ends this process's hold on the lock.
func (p *Process) Unlock() error { return p.lock.Close() }
