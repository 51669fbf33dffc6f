// Package metaclient finds the metadata servers and speaks to them: calls of
// the service Admin, the cluster map, and streams of frames to the leader of a
// group.
//
// This package is not a supported API.
package metaclient

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

// Config of a Client.
type Config struct {
	Servers []string // addresses of metadata servers, at least one
	Network rpc.Network

	// Key is the cluster's; without it only Hello, Map and sessions with a token
	// are answered. Server is the cluster's identity, for those who have a token
	// and no key: whoever is asked on another host must prove it.
	Key    *trust.Key
	Server ed25519.PublicKey
}

// Client speaks to a cluster's metadata servers. Safe for concurrent use.
type Client struct {
	network *keyWatcher
	conns   *rpc.Clients
	relay   func(ctx context.Context, method string, call []byte) ([]byte, error) // see NewRelayed

	ctx      context.Context // ends at Close
	stop     context.CancelFunc
	watchers sync.WaitGroup

	mu         sync.Mutex // guards the fields below; leaf
	servers    []string
	leaders    map[uint32]string     // presumed, by group
	terms      map[uint32]leaderTerm // newest known, by group
	nextServer int                   // whom to ask next when nobody is presumed
	failed     map[string]time.Time  // when an address last did not answer

	answered map[string]time.Time // when an address last said hello
	last     *meta.MapReply
	fastest  string // answered the last call of Any
}

// New makes a client; nothing is sent before the first call.
func New(cfg Config) (*Client, error) {
	if len(cfg.Servers) == 0 {
		return nil, errs.E("metaclient", errs.Usage, "no metadata servers are known", nil).
			WithHint("name them with --servers HOST:PORT,... or point --data at a local cluster")
	}
	return newClient(cfg), nil
}

func newClient(cfg Config) *Client {
	network := &keyWatcher{Network: rpc.Secured{Network: cfg.Network, Key: cfg.Key, Server: cfg.Server}, foreign: map[string]bool{}}
	ctx, stop := context.WithCancel(context.Background())
	return &Client{
		ctx: ctx, stop: stop,
		network: network, servers: append([]string(nil), cfg.Servers...),
		conns:   rpc.NewClients(network, errs.E("metaclient.call", errs.Canceled, "the client is closed", nil)),
		leaders: map[uint32]string{},
		terms:   map[uint32]leaderTerm{}, failed: map[string]time.Time{}, answered: map[string]time.Time{},
	}
}

// Close closes all connections; streams on them break.
func (c *Client) Close() error {
	c.stop()
	c.watchers.Wait()
	return c.conns.Close()
}

// Servers returns the addresses in use: those given, then those of the map.
func (c *Client) Servers() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]string(nil), c.servers...)
}

// ConnectAll begins to connect to every server. Over a long link, that saves the round trips of trying them in turn.
func (c *Client) ConnectAll() {
	for _, addr := range c.Servers() {
		if conn, err := c.conns.Get(addr); err == nil { // the first call reports the error
			conn.Connect()
		}
	}
}

// presumed returns whom to ask about a group.
func (c *Client) presumed(group uint32) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.presumedLocked(group)
}

func (c *Client) presumedLocked(group uint32) string {
	if a := c.leaders[group]; a != "" {
		return a
	}
	return c.servers[c.nextServer%len(c.servers)]
}

// distrust is how long a hint to a server that did not answer is ignored:
// followers name a dead leader until they have elected another.
const distrust = time.Second

// learn takes a NotLeader's hint, or goes on to the next server. A failure that
// is told late, or by several callers, moves on once: with two steps for each
// failure every second server would never be asked.
func (c *Client) learn(group uint32, asked, hint string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.presumedLocked(group) != asked {
		return
	}
	if hint != "" && hint != asked && time.Since(c.failed[hint]) > distrust {
		c.leaders[group] = hint
		return
	}
	if a := c.leaders[group]; a != "" && a != asked {
		return // another call found the leader meanwhile
	}
	delete(c.leaders, group)
	c.nextLocked()
}

// nextLocked goes on to the next server, not to one that just did not answer if
// there is another: one that hangs costs more time than an election.
func (c *Client) nextLocked() {
	for i := 1; i <= len(c.servers); i++ {
		if time.Since(c.failed[c.servers[(c.nextServer+i)%len(c.servers)]]) > distrust {
			c.nextServer += i
			return
		}
	}
	c.nextServer++
}

// unanswered goes on to the next server after one did not answer.
func (c *Client) unanswered(group uint32, asked string) {
	c.mu.Lock()
	c.failed[asked] = time.Now()
	delete(c.answered, asked)
	c.mu.Unlock()
	c.learn(group, asked, "")
}

// usableHint returns the hint, or "" if its server has just failed to answer.
func (c *Client) usableHint(hint string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.failed[hint]) <= distrust {
		return ""
	}
	return hint
}

func (c *Client) remember(group uint32, addr string) {
	c.mu.Lock()
	c.leaders[group] = addr
	c.mu.Unlock()
}

func codecFor(addr string) rpc.ErrorCodec {
	return rpc.ErrorCodec{FromWire: func(err error) error { return rpcerr.FromStatus("metaserver", addr, err) }}
}

// withClusterIncarnation names the cluster incarnation of the maps that the client has seen.
func (c *Client) withClusterIncarnation(ctx context.Context) context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last == nil || c.last.Formation.IsZero() || c.last.Unconfirmed {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, meta.HeaderFormation, c.last.Formation.String())
}

// At makes a call of one server.
func (c *Client) At(ctx context.Context, addr, method string, call, reply any) error {
	req, err := json.Marshal(call)
	if err != nil {
		return errs.E("metaclient.call", errs.Invalid, method, err)
	}
	cc, err := c.conns.Get(addr)
	if err != nil {
		return err
	}
	b, err := rpc.CallUnary(c.withClusterIncarnation(ctx), cc, codecFor(addr), rpc.Method{Service: meta.AdminService, Name: method}, req)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, reply); err != nil {
		return errs.E("metaclient.call", errs.Corrupt, fmt.Sprintf("reply of %s from %s", method, addr), err)
	}
	return nil
}

// retryPause is the wait between rounds over the servers.
const retryPause = 50 * time.Millisecond

// helloTimeout is how long a server may take to say hello. Beyond it another
// is asked: a process that was stopped keeps its connections, and the call
// itself may rightly take long.
const helloTimeout = time.Second

// alive returns nil if a server answers, or did within the last distrust; kind
// errs.Unavailable if it hangs.
func (c *Client) alive(ctx context.Context, addr string) error {
	c.mu.Lock()
	last := c.answered[addr]
	c.mu.Unlock()
	if time.Since(last) <= distrust {
		return nil
	}
	hello, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	err := c.At(hello, addr, meta.CallHello, &meta.Empty{}, new(meta.HelloReply))
	switch {
	case ctx.Err() != nil || errs.Is(err, errs.Unavailable):
		return err
	case errs.Is(err, errs.Timeout):
		return errs.E("metaclient.hello", errs.Unavailable, fmt.Sprintf("metadata server %s hangs: it takes connections and does not answer", addr), err)
	}
	c.mu.Lock()
	c.answered[addr] = time.Now()
	c.mu.Unlock()
	return nil // whatever it answered
}

// Leader makes a call of the leader of a group. It follows hints, and asks
// again while nobody leads or answers, until ctx ends; then the last error is
// returned with kind errs.Unavailable. A call about a drive that has moved goes on to its
// new group, which is stored in the call's field Group.
func (c *Client) Leader(ctx context.Context, group uint32, method string, call, reply any) error {
	if c.relay != nil {
		return c.callRelay(ctx, method, call, reply)
	}
	var unconfirmed error // the last answer, if it says more than that no leader answers
	for followedHint, followedMove := false, false; ; {
		addr := c.presumed(group)
		err := c.alive(ctx, addr)
		if err == nil {
			err = c.At(ctx, addr, method, call, reply)
		}
		if errs.HintOf(err) == meta.HintUnconfirmed {
			unconfirmed = err
		} else if errs.Is(err, errs.NotLeader) {
			unconfirmed = nil
		}
		switch {
		case err == nil:
			c.remember(group, addr)
			return nil
		case unconfirmed != nil && ctx.Err() != nil:
			return unconfirmed
		case errs.Is(err, errs.NotLeader):
			c.learn(group, addr, errs.HintOf(err))
			if !followedHint && c.presumed(group) == errs.HintOf(err) { // two servers can name each other during an election
				followedHint = true
				continue
			}
		case group != 0 && meta.MovedTo(err) != 0 && setGroup(call, meta.MovedTo(err)):
			group = meta.MovedTo(err)
			if !followedMove { // two groups name each other during a handover
				followedMove = true
				continue
			}
		case errs.Is(err, errs.Unavailable):
			if err := c.network.check(c.Servers()); err != nil {
				return err
			}
			c.unanswered(group, addr)
		case ctx.Err() != nil:
			return errs.E("metaclient.call", errs.Unavailable, "no answer from the metadata servers", err).
				WithHint("see what is wrong with: agentdrive status")
		default:
			return err
		}
		if waitErr := retry.Sleep(ctx, retryPause); waitErr != nil && unconfirmed != nil {
			return unconfirmed
		} else if waitErr != nil {
			return errs.E("metaclient.call", errs.Unavailable, fmt.Sprintf("no leader of group %d answers", group), err).
				WithHint("see what is wrong with: agentdrive status")
		}
	}
}

// setGroup changes the field Group of a call, and reports whether it has one.
func setGroup(call any, group uint32) bool {
	v := reflect.Indirect(reflect.ValueOf(call))
	if v.Kind() != reflect.Struct {
		return false
	}
	field := v.FieldByName("Group")
	if field.CanSet() {
		field.SetUint(uint64(group))
	}
	return field.CanSet()
}

// patience is how long one server may take before another is asked as well: a
// process that hangs keeps its connections.
const patience = 250 * time.Millisecond

// Any makes a call of whichever server answers first, each tried once. The
// next is asked when one failed or is slow.
func (c *Client) Any(ctx context.Context, method string, call, reply any) error {
	if c.relay != nil {
		return c.callRelay(ctx, method, call, reply)
	}
	type answer struct {
		addr string
		body json.RawMessage
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // those still asked stop
	c.mu.Lock()
	first := max(slices.Index(c.servers, c.fastest), 0) // those before it may have been retired
	servers := slices.Concat(c.servers[first:], c.servers[:first])
	c.mu.Unlock()
	answers := make(chan answer, len(servers))
	ask := func() {
		addr := servers[0]
		servers = servers[1:]
		go func() {
			a := answer{addr: addr}
			a.err = c.At(ctx, addr, method, call, &a.body)
			answers <- a
		}()
	}
	var all []error
	timer := time.NewTimer(patience)
	defer timer.Stop()
	ask()
	for asked := 1; asked > 0; {
		select {
		case a := <-answers:
			asked--
			if a.err == nil {
				c.mu.Lock()
				c.fastest = a.addr
				c.mu.Unlock()
				if err := json.Unmarshal(a.body, reply); err != nil {
					return errs.E("metaclient.call", errs.Corrupt, "reply of "+method, err)
				}
				return nil
			}
			all = append(all, a.err)
			if !errs.Is(a.err, errs.Unavailable) && !errs.Is(a.err, errs.Timeout) {
				return a.err
			}
		case <-timer.C:
		}
		if len(servers) > 0 && ctx.Err() == nil {
			ask()
			asked++
			timer.Reset(patience)
		}
	}
	if err := c.network.check(c.Servers()); err != nil {
		return err
	}
	return errs.E("metaclient.call", errs.Unavailable, "no metadata server answers", errors.Join(all...)).
		WithHint(HintNoAnswer)
}

// HintNoAnswer is the hint of Any when no server answers.
const HintNoAnswer = "check that the servers are running and can be reached; start a local cluster with: agentdrive up"

// Map fetches the cluster map and learns the metadata servers' addresses.
func (c *Client) Map(ctx context.Context) (*meta.MapReply, error) {
	var call meta.MapCall
	c.mu.Lock()
	known := c.last
	c.mu.Unlock()
	if known != nil && !known.Unconfirmed {
		call.Known = known.Version
	}
	r := new(meta.MapReply)
	if err := c.Any(ctx, meta.CallMap, &call, r); err != nil {
		return nil, err
	}
	if r.Unchanged && known != nil {
		full := *known
		full.MetaServers, full.ClusterVersion = r.MetaServers, r.ClusterVersion
		r = &full
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last != nil && c.last.Unconfirmed && r.Formation != c.last.Formation {
		c.last = nil // the real disks are back
	}
	if c.last != nil && !c.last.Formation.IsZero() && r.Formation != c.last.Formation {
		return c.last, nil // the server lags, or is of another cluster incarnation
	}
	if c.last == nil || r.Version >= c.last.Version {
		c.last = r
	}
	for _, s := range r.MetaServers {
		known := false
		for _, a := range c.servers {
			known = known || a == s.Address
		}
		if !known {
			c.servers = append(c.servers, s.Address)
		}
	}
	return c.last, nil
}

// Cluster decodes the id of a cluster.
func Cluster(hexID string) (id [16]byte, err error) {
	b, err := hex.DecodeString(hexID)
	if err != nil || len(b) != len(id) {
		return id, errs.E("cluster.id", errs.Invalid, fmt.Sprintf("%q is not a cluster id of 32 hex digits", hexID), err)
	}
	copy(id[:], b)
	return id, nil
}
