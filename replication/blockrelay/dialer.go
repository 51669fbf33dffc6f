package blockrelay

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"time"

	"agentdrive/internal/pacedconn"
	"agentdrive/internal/rpc"
)

const (
	dialTimeout = 10 * time.Second
	// dialPatience is how long a server may take before the next is dialled too.
	dialPatience = time.Second
	// clientPatience lets a client leave a hung server about as fast as it leaves a hung leader.
	clientPatience = 1500 * time.Millisecond
	// minTenure is how long a client stays with a server that cannot reach the members.
	minTenure = 30 * time.Second
)

// ErrUnsupported says that the chunk servers are too old to relay.
var ErrUnsupported = errors.New("the chunk servers do not relay blocks")

// dialer connects to the chunk servers in turn, from a random one on.
type dialer struct {
	cfg     ClientConfig
	next    atomic.Uint32
	current atomic.Pointer[pacedconn.Conn]
	refused atomic.Int64 // Unix seconds at which all servers that answered were too old
}

func newDialer(cfg ClientConfig) *dialer {
	d := &dialer{cfg: cfg}
	d.next.Store(rand.Uint32() / 2)
	return d
}

func (d *dialer) supported() bool { return time.Since(time.Unix(d.refused.Load(), 0)) > minTenure }

// suspect moves on, because the fault may be in the network of this server alone.
func (d *dialer) suspect() {
	if conn := d.current.Load(); conn != nil && conn.Age() > minTenure {
		conn.Close()
	}
}

type dialResult struct {
	conn net.Conn
	err  error
}

func (d *dialer) dial(ctx context.Context, _ string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !d.supported() {
		return nil, ErrUnsupported
	}
	servers, _ := d.cfg.Servers()
	results, failure := make(chan dialResult), errors.New("no chunk server answers")
	for started, failed := 0, 0; failed < len(servers) && ctx.Err() == nil; {
		if started++; started <= len(servers) {
			go d.dialOne(ctx, servers[int(d.next.Add(1))%len(servers)], results)
		}
		select {
		case r := <-results:
			if r.err == nil {
				conn := pacedconn.New(r.conn, clientPatience)
				d.current.Store(conn)
				return conn, nil
			}
			failed++
			if !errors.Is(failure, ErrUnsupported) {
				failure = r.err
			}
		case <-time.After(dialPatience):
		case <-ctx.Done():
		}
	}
	if errors.Is(failure, ErrUnsupported) {
		d.refused.Store(time.Now().Unix())
	}
	return nil, failure
}

func (d *dialer) dialOne(ctx context.Context, address string, results chan<- dialResult) {
	conn, err := d.cfg.Dial(ctx, address)
	if err == nil {
		err = greet(ctx, conn)
	}
	select {
	case results <- dialResult{conn, err}:
	case <-ctx.Done():
		if err == nil {
			conn.Close()
		}
	}
}

// greet closes the connection if it fails.
func greet(ctx context.Context, conn net.Conn) error {
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, _ = io.WriteString(conn, rpc.RelayStart) // the read fails too
	_, err := io.ReadFull(conn, make([]byte, len(rpc.RelayStart)))
	if err == nil {
		return nil
	}
	conn.Close()
	if errors.Is(err, io.EOF) {
		return ErrUnsupported
	}
	return err
}
