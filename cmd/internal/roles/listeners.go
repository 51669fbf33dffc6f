package roles

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/oci"
	"agentdrive/controlplane/platform"
	"agentdrive/internal/daemon/ctl"
)

// Limits of the connections to each socket that sandboxes see. They leave room for clients elsewhere.
const (
	ownConns     = 16   // a sandbox gets these whatever the others do
	sandboxConns = 128  // the most of one sandbox
	sharedConns  = 2048 // of all sandboxes together, beyond their own
)

// listeners are those of c, and the sockets that sandboxes see.
func listeners(c ControlPlane, log *slog.Logger) (on platform.Listeners, err error) {
	on = platform.Listeners{API: []net.Listener{c.API}, Gateway: []net.Listener{c.Gateway}}
	if c.APITLS != nil {
		config, err := plane.TLSConfig(c.Config.TLSCert, c.Config.TLSKey, func(err error) {
			log.Warn("cannot reload the TLS certificate; keeping the previous one", "err", err)
		})
		if err != nil {
			return on, err
		}
		on.API, on.Gateway = append(on.API, tls.NewListener(c.APITLS, config)), append(on.Gateway, tls.NewListener(c.GatewayTLS, config))
	}
	inside, err := c.Dir.Inside()
	if err != nil {
		return on, err
	}
	const everybody = 0o666 // who asks is checked for each request
	api, err := ctl.Socket(filepath.Join(inside, node.APISocket), everybody)
	if err != nil {
		return on, err
	}
	gateway, err := ctl.Socket(filepath.Join(inside, node.GatewaySocket), everybody)
	if err != nil {
		return on, errors.Join(err, api.Close())
	}
	on.API = append(on.API, &fairListener{Listener: api})
	on.Gateway = append(on.Gateway, &fairListener{Listener: gateway})
	return on, nil
}

// atPublicURL restores the scheme and port that a proxy has dropped from requests for the public host name,
// since the API makes its upload and OAuth URLs from them.
func atPublicURL(public string, next http.Handler) http.Handler {
	u, err := url.Parse(public)
	if err != nil || u.Host == "" {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.EqualFold(r.Host, u.Host) || strings.EqualFold(r.Host, u.Hostname()) {
			r.Host = u.Host
			r.Header.Set("X-Forwarded-Proto", u.Scheme)
		}
		next.ServeHTTP(w, r)
	})
}

func addressOf(l net.Listener) string {
	if l == nil {
		return ""
	}
	return l.Addr().String()
}

// fairListener closes the connections of a sandbox that is at its limit.
// It tells sandboxes apart by their ranges of user IDs. Programs with the IDs that sandboxes share
// must connect through their first process, as the SDKs do.
type fairListener struct {
	net.Listener
	mu     sync.Mutex
	open   map[uint32]int
	shared int
}

func (l *fairListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		uid, err := peerUID(conn.(*net.UnixConn))
		if sandbox := uid / node.SandboxIDs; err == nil && !node.IsSharedID(uid) && l.admit(sandbox) {
			return &countedConn{conn, sandbox, oci.CallerOf(uid), sync.OnceFunc(func() { l.release(sandbox) })}, nil
		}
		conn.Close()
	}
}

func (l *fairListener) admit(sandbox uint32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if open := l.open[sandbox]; open >= ownConns {
		if open >= sandboxConns || l.shared >= sharedConns {
			return false
		}
		l.shared++
	}
	if l.open == nil {
		l.open = map[uint32]int{}
	}
	l.open[sandbox]++
	return true
}

func (l *fairListener) release(sandbox uint32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open[sandbox]--; l.open[sandbox] >= ownConns {
		l.shared--
	}
}

func peerUID(conn *net.UnixConn) (uid uint32, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}
	controlErr := raw.Control(func(fd uintptr) {
		var peer *unix.Ucred
		if peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			uid = peer.Uid
		}
	})
	return uid, errors.Join(err, controlErr)
}

type countedConn struct {
	net.Conn
	sandbox uint32
	caller  node.Caller // from the start, because its user IDs pass to another sandbox when it ends
	release func()
}

// RemoteAddr lets handlers tell sandboxes apart.
func (c *countedConn) RemoteAddr() net.Addr {
	return &net.UnixAddr{Net: "unix", Name: fmt.Sprint("@sandbox-", c.sandbox)}
}

// LocalAddr lets the platform check where a credential comes from.
func (c *countedConn) LocalAddr() net.Addr { return c.caller }

func (c *countedConn) Close() error {
	c.release()
	return c.Conn.Close()
}
