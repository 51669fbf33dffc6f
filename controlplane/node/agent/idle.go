package agent

import (
	"bufio"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"
)

// idleFactor times the standby delay is how long a silent WebSocket keeps its
// sandbox awake: 15 minutes by default.
const idleFactor = 60

// idleUpgrade lets a sandbox enter standby while an upgraded connection carries no
// data. The connection stays open, and the client's next message wakes the sandbox.
type idleUpgrade struct {
	http.ResponseWriter
	standby *standby
	id      string

	mu       sync.Mutex // guards the fields below; above gate.mu
	leave    func()     // nil while the connection is idle
	lastData time.Time
	timer    *time.Timer
	ended    bool
}

func (u *idleUpgrade) Unwrap() http.ResponseWriter { return u.ResponseWriter }

func (u *idleUpgrade) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(u.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.lastData, u.timer = time.Now(), time.AfterFunc(idleFactor*u.standby.delay, u.releaseIfIdle)
	return watchedConn{conn, u}, buffered, nil
}

func (u *idleUpgrade) releaseIfIdle() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if wait := idleFactor*u.standby.delay - time.Since(u.lastData); wait > 0 && !u.ended {
		u.timer.Reset(wait)
	} else {
		u.releaseLocked()
	}
}

func (u *idleUpgrade) releaseLocked() {
	if u.leave != nil {
		u.leave()
		u.leave = nil
	}
}

func (u *idleUpgrade) end() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.ended = true
	if u.timer != nil {
		u.timer.Stop()
	}
	u.releaseLocked()
}

func (u *idleUpgrade) touch() (err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.lastData = time.Now()
	if u.leave == nil && !u.ended {
		u.leave, err = u.standby.wake(u.id, true)
		u.timer.Reset(idleFactor * u.standby.delay)
	}
	return err
}

// watchedConn is the client's side of an idleUpgrade.
type watchedConn struct {
	net.Conn
	upgrade *idleUpgrade
}

// Read also wakes the sandbox at EOF, so that it can close its side.
func (c watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if wakeErr := c.upgrade.touch(); wakeErr != nil {
		return 0, wakeErr
	}
	return n, err
}

func (c watchedConn) Write(p []byte) (int, error) {
	if err := c.upgrade.touch(); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

func (c watchedConn) CloseWrite() error {
	if conn, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return conn.CloseWrite()
	}
	return errors.ErrUnsupported
}
