package rpc

import (
	"container/list"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/retry"
	"agentdrive/internal/trust"
)

// MuxConfig configures a Mux.
type MuxConfig struct {
	Network Network   // dials other servers; required
	Cluster ClusterID // connections of other clusters are refused; required
	Server  uint32    // this server's id, told to those it dials
	// Key is the cluster key. If it is set, only peers with the key may speak Raft, and
	// other hosts may send only GET requests unencrypted. If it is nil, which is for
	// tests, no peer is asked for the key and none counts as having it.
	Key *trust.Key

	// Advertise is the address by which other servers know this one. Default:
	// the first listener's address.
	Advertise string
	// HelloTimeout bounds the time a peer may take to say what it wants, and
	// that a decided connection may wait to be accepted. Default 5 s.
	HelloTimeout time.Duration
	// MaxPending bounds the connections that have not said what they want.
	// Beyond it the oldest is closed: an honest peer speaks at once, so the
	// oldest is the one that says nothing. Default 1,024.
	MaxPending int
	// Log receives refusals. Default slog.Default().
	Log *slog.Logger
}

func (c *MuxConfig) setDefaults(first net.Listener) error {
	if c.Network == nil {
		return errs.E("rpc.mux", errs.Usage, "no network", nil)
	}
	if c.Cluster == (ClusterID{}) {
		return errs.E("rpc.mux", errs.Usage, "no cluster id", nil)
	}
	if c.Advertise == "" {
		c.Advertise = first.Addr().String()
	}
	if c.HelloTimeout <= 0 {
		c.HelloTimeout = 5 * time.Second
	}
	if c.MaxPending <= 0 {
		c.MaxPending = 1024
	}
	if c.Log == nil {
		c.Log = slog.Default()
	}
	return nil
}

// Mux hands the connections of one server process to gRPC, to the Raft groups,
// to HTTP and to whoever takes data connections, decided by their first bytes. Every connection is decided in a
// goroutine of its own and under a deadline, so none can hold up another.
// Safe for concurrent use.
type Mux struct {
	cfg       MuxConfig
	tls       *tls.Config // nil without a key
	listeners []net.Listener
	grpc      *subListener
	http      *subListener
	data      *subListener
	relay     *subListener
	done      chan struct{}  // closed by Close
	conns     sync.WaitGroup // decide goroutines; Add under mu while not closed

	mu      sync.Mutex // guards the fields below; leaf: no I/O and no other lock under it
	closed  bool
	groups  map[uint32]*subListener
	pending *list.List // of net.Conn, oldest first

	incarnation incarnation.ID
}

// NewMux makes a Mux over listeners, of which there must be one at least. It
// owns them from then on; Serve starts accepting.
func NewMux(cfg MuxConfig, listeners ...net.Listener) (*Mux, error) {
	if len(listeners) == 0 {
		return nil, errs.E("rpc.mux", errs.Usage, "no listener", nil)
	}
	if err := cfg.setDefaults(listeners[0]); err != nil {
		return nil, err
	}
	m := &Mux{
		cfg: cfg, listeners: listeners, done: make(chan struct{}),
		groups: map[uint32]*subListener{}, pending: list.New(),
	}
	if cfg.Key != nil {
		// A client whose key has been retired is a stranger, so its mounts go on with their tokens.
		m.tls = serverTLS(cfg.Key, tls.RequestClientCert, func(cert *x509.Certificate) bool {
			return signedBy(cert, append(cfg.Key.Identities(), cfg.Key.Origin()))
		})
		m.cfg.Network = Secured{Network: cfg.Network, Key: cfg.Key}
	}
	m.grpc = newSubListener(Addr(cfg.Advertise), func() {})
	m.http = newSubListener(Addr(cfg.Advertise), func() {})
	m.data = newSubListener(Addr(cfg.Advertise), func() {})
	m.relay = newSubListener(Addr(cfg.Advertise), func() {})
	return m, nil
}

// GRPC is the listener to give to grpc.Server.Serve. Closing it refuses
// further gRPC connections and leaves the rest of the Mux alone.
func (m *Mux) GRPC() net.Listener { return m.grpc }

// HTTP is the listener for plain HTTP/1.1 requests of method GET: metrics, on
// the same port as everything else. Without anybody who accepts from it they
// are closed after HelloTimeout.
func (m *Mux) HTTP() net.Listener { return m.http }

// Data is the listener for connections that begin with DataStart, which is read
// already. Without anybody who accepts from it they are closed after HelloTimeout.
func (m *Mux) Data() net.Listener { return m.data }

// Relay is like Data, for RelayStart.
func (m *Mux) Relay() net.Listener { return m.relay }

// SetIncarnation refuses the Raft connections of other cluster incarnations from now on.
func (m *Mux) SetIncarnation(id incarnation.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.incarnation = id
}

// Incarnation returns the argument of the last SetIncarnation.
func (m *Mux) Incarnation() incarnation.ID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.incarnation
}

// Raft registers group and returns its stream layer, before or while Serve
// runs. Closing the stream layer (the Raft transport does) unregisters the
// group. Registering a group that is registered is a programming error and
// panics. After Close of the Mux the layer is closed from the start.
func (m *Mux) Raft(group uint32) raft.StreamLayer {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.groups[group] != nil {
		panic(fmt.Sprintf("rpc: raft group %d registered twice", group))
	}
	l := newSubListener(Addr(m.cfg.Advertise), nil)
	l.onClose = func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.groups[group] == l {
			delete(m.groups, group)
		}
	}
	if m.closed {
		l.once.Do(func() { close(l.done) })
	} else {
		m.groups[group] = l
	}
	return &raftLayer{subListener: l, mux: m, group: group}
}

// Serve accepts until Close, then returns nil. When a listener fails it
// closes the Mux and returns why.
func (m *Mux) Serve() error {
	results := make(chan error, len(m.listeners))
	for _, lis := range m.listeners {
		go func() { results <- m.serve(lis) }()
	}
	var first error
	for range m.listeners {
		if err := <-results; err != nil && first == nil {
			first = errors.Join(err, m.Close())
		}
	}
	return first
}

// Close stops accepting, closes the connections that are not handed over, the
// gRPC listener and all stream layers, and waits for its own goroutines.
// Connections handed over belong to their owners. Idempotent.
func (m *Mux) Close() error {
	m.mu.Lock()
	if m.closed {
		m.mu.Unlock()
		m.conns.Wait()
		return nil
	}
	m.closed = true
	close(m.done)
	subs := []*subListener{m.grpc, m.http, m.data, m.relay}
	for _, l := range m.groups {
		subs = append(subs, l)
	}
	var silent []net.Conn
	for e := m.pending.Front(); e != nil; e = e.Next() {
		silent = append(silent, e.Value.(net.Conn))
	}
	m.mu.Unlock()
	for _, conn := range silent {
		conn.Close() // its goroutine sees the error
	}
	var err error
	for _, lis := range m.listeners {
		err = errors.Join(err, lis.Close())
	}
	for _, l := range subs {
		err = errors.Join(err, l.Close())
	}
	m.conns.Wait()
	return err
}

// serve accepts from one listener. Running out of descriptors is waited out.
func (m *Mux) serve(lis net.Listener) error {
	failures := 0
	for {
		conn, err := lis.Accept()
		if err == nil {
			failures = 0
			m.admit(conn)
			continue
		}
		select {
		case <-m.done:
			return nil
		default:
		}
		var temp interface{ Temporary() bool }
		if !errors.As(err, &temp) || !temp.Temporary() {
			return errs.E("rpc.accept", errs.Unavailable, lis.Addr().String(), err)
		}
		wait := retry.Backoff{Min: 5 * time.Millisecond, Max: time.Second}.Delay(failures)
		failures++
		m.cfg.Log.Warn("cannot accept a connection, will retry", "listener", lis.Addr().String(), "wait", wait, "err", err)
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-m.done:
			timer.Stop()
			return nil
		}
	}
}

// admit starts deciding conn, closing the oldest undecided one when there are
// too many.
func (m *Mux) admit(conn net.Conn) {
	m.mu.Lock()
	if m.closed {
		m.mu.Unlock()
		conn.Close() // nothing was exchanged
		return
	}
	m.conns.Add(1)
	e := m.pending.PushBack(conn)
	var oldest net.Conn
	if m.pending.Len() > m.cfg.MaxPending {
		oldest = m.pending.Remove(m.pending.Front()).(net.Conn)
	}
	m.mu.Unlock()
	if oldest != nil {
		oldest.Close() // nothing was exchanged
		m.cfg.Log.Warn("too many silent connections, closed the oldest", "peer", oldest.RemoteAddr().String(), "limit", m.cfg.MaxPending)
	}
	go func() {
		defer m.conns.Done()
		to, decided, err := m.decide(conn)
		m.mu.Lock()
		m.pending.Remove(e) // does nothing if it was removed as the oldest
		m.mu.Unlock()
		if err == nil {
			err = to.offer(decided, m.cfg.HelloTimeout)
		}
		if err != nil {
			m.refuse(conn, err)
		}
	}()
}

func (m *Mux) refuse(conn net.Conn, err error) {
	conn.Close() // the reason is err, not this
	level := slog.LevelWarn
	if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) {
		level = slog.LevelDebug // a port probe, or our own shutdown
	}
	m.cfg.Log.Log(context.Background(), level, "connection refused", "peer", conn.RemoteAddr().String(), "err", err)
}

// decide reads what conn is and returns its owner and the connection to hand
// over, with no deadline set.
func (m *Mux) decide(conn net.Conn) (*subListener, net.Conn, error) {
	if err := conn.SetDeadline(time.Now().Add(m.cfg.HelloTimeout)); err != nil {
		return nil, nil, err
	}
	c, err := m.meet(conn)
	if err != nil {
		return nil, nil, err
	}
	to := m.grpc
	var decided net.Conn = c
	switch string(c.prefix) {
	case http2Start:
	case httpGet:
		to = m.http
	case DataStart:
		to, decided = m.data, c.Conn
	case RelayStart:
		to, decided = m.relay, c.Conn
	case preambleMagic:
		if to, err = m.preamble(c); err != nil {
			return nil, nil, err
		}
		c.prefix = nil
	default:
		return nil, nil, errs.E("rpc.mux", errs.Corrupt, fmt.Sprintf("neither gRPC, Raft, data nor HTTP GET: starts with %q", c.prefix), nil)
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return nil, nil, err
	}
	return to, decided, nil
}

// meet finds out who a peer is: it goes through what protects a connection, to
// the first bytes of what it wants, which are the result's prefix.
func (m *Mux) meet(conn net.Conn) (*prefixConn, error) {
	c := &prefixConn{Conn: conn}
	if m.cfg.Key != nil {
		c.keyChanged = m.cfg.Key.Changed()
	}
	open := m.cfg.Key == nil || inHost(conn.RemoteAddr())
	for {
		start := make([]byte, peekSize)
		if err := readAll(c.Conn, start); err != nil {
			return nil, errs.E("rpc.mux", errs.Other, "reading the first bytes", err)
		}
		c.prefix = start
		switch {
		case m.tls != nil && start[0] == tlsStart && c.Conn == conn:
			socket := &Socket{&prefixConn{Conn: conn, prefix: start}}
			t := tls.Server(socket, m.tls)
			if err := t.Handshake(); err != nil {
				return nil, errs.E("rpc.mux", errs.Other, "TLS", err)
			}
			socket.Conn = conn // the prefix has been read
			certs := t.ConnectionState().PeerCertificates
			c.Conn, c.holdsKey, open = t, len(certs) > 0 && signedBy(certs[0], m.cfg.Key.Identities()), true
		case m.cfg.Key != nil && string(start) == keyMagic && open && !c.holdsKey:
			if err := greeted(c.Conn, m.cfg.Key); err != nil {
				return nil, err
			}
			c.holdsKey = true
		case open || string(start) == httpGet:
			return c, nil
		default:
			return nil, errs.E("rpc.mux", errs.Refused, "remote peer connected without TLS", nil).
				WithHint("use the same version of agentdrive, and the cluster's key, on all hosts")
		}
	}
}

// preamble admits a Raft connection, or tells it why not.
func (m *Mux) preamble(c *prefixConn) (*subListener, error) {
	buf := make([]byte, preambleSize)
	copy(buf, c.prefix)
	err := readAll(c.Conn, buf[peekSize:])
	if size := fullPreambleSize(buf); err == nil && size > len(buf) {
		buf = append(buf, make([]byte, size-len(buf))...)
		err = readAll(c.Conn, buf[preambleSize:])
	}
	if err != nil {
		return nil, errs.E("rpc.mux", errs.Other, "reading the preamble", err)
	}
	to, answer, refusal := m.admitRaft(buf)
	if m.cfg.Key != nil && !c.holdsKey {
		answer, refusal = answerKey, errs.E("rpc.mux", errs.Refused, "Raft from a peer that does not hold the cluster's key", nil)
	}
	if _, err := c.Conn.Write([]byte{answer}); err != nil && refusal == nil {
		refusal = errs.E("rpc.mux", errs.Other, "answering the preamble", err)
	}
	return to, refusal
}

// admitRaft finds the group a preamble asks for, or the answer that refuses.
func (m *Mux) admitRaft(b []byte) (*subListener, byte, error) {
	p, err := DecodePreamble(b)
	if err != nil {
		return nil, answerVersion, err
	}
	if p.Cluster != m.cfg.Cluster {
		return nil, answerCluster, errs.E("rpc.mux", errs.Mismatch,
			fmt.Sprintf("server %d of cluster %s reached a server of cluster %s", p.Sender, p.Cluster, m.cfg.Cluster), nil)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return nil, answerShutdown, net.ErrClosed
	}
	// A server without a cluster incarnation may follow, as one that starts empty does, but not lead.
	if !m.incarnation.IsZero() && p.Incarnation != m.incarnation {
		return nil, answerIncarnation, errs.E("rpc.mux", errs.Mismatch,
			fmt.Sprintf("server %d of %s reached a server of %s", p.Sender, p.Incarnation.Describe(), m.incarnation.Describe()), nil)
	}
	l := m.groups[p.Group]
	if l == nil {
		return nil, answerGroup, errs.E("rpc.mux", errs.NotExist, fmt.Sprintf("server %d asks for group %d, which is not served here", p.Sender, p.Group), nil)
	}
	return l, answerWelcome, nil
}
