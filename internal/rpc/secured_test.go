package rpc_test

import (
	"context"
	"crypto/ed25519"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
)

// far makes connections over loopback look as if they came from another host.
type far struct{ rpc.Network }

type farListener struct{ net.Listener }

type farConn struct{ net.Conn }

func (c farConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

func (f far) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := f.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return farConn{c}, nil
}

func (f far) Listen(addr string) (net.Listener, error) {
	l, err := f.Network.Listen(addr)
	return farListener{l}, err
}

func (l farListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return farConn{c}, nil
}

// secureServer answers whether its caller holds the key, behind a Mux with key.
func secureServer(t *testing.T, n rpc.Network, key *trust.Key) (addr string, m *rpc.Mux) {
	t.Helper()
	lis, err := n.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m, err = rpc.NewMux(rpc.MuxConfig{Network: n, Cluster: cluster(1), Key: key}, lis)
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(rpc.ServerOptions()...)
	rpc.RegisterUnary(s, rpc.ErrorCodec{}, "test", map[string]rpc.UnaryHandler{"Who": func(ctx context.Context, _ []byte) ([]byte, error) {
		if rpc.HoldsKey(ctx) {
			return []byte("holder"), nil
		}
		return []byte("stranger"), nil
	}})
	ended := make(chan error, 2)
	go func() { ended <- m.Serve() }()
	go func() { ended <- rpc.Serve(s, m.GRPC()) }()
	t.Cleanup(func() {
		s.Stop()
		m.Close()
		for range 2 {
			if err := <-ended; err != nil {
				t.Errorf("serving ended with %v", err)
			}
		}
	})
	return lis.Addr().String(), m
}

func TestSecured(t *testing.T) {
	key, other := trust.New(), trust.New()
	for place, n := range map[string]rpc.Network{"near": rpc.TCP{}, "far": far{rpc.TCP{}}} {
		addr, _ := secureServer(t, n, key)
		for _, tt := range []struct {
			name   string
			key    *trust.Key
			server ed25519.PublicKey
			want   string // "" = no connection
			far    string // want between hosts, if it differs
			kind   errs.Kind
		}{
			{name: "key", key: key, want: "holder", far: "holder"},
			{name: "another key", key: other, kind: errs.Mismatch},
			{name: "identity", server: key.Public(), want: "stranger", far: "stranger"},
			{name: "another identity", server: other.Public(), want: "stranger", kind: errs.Mismatch},
			{name: "nothing", want: "stranger", kind: errs.Refused},
		} {
			t.Run(place+"/"+tt.name, func(t *testing.T) {
				want := tt.want
				if place == "far" {
					want = tt.far
				}
				client := rpc.Secured{Network: n, Key: tt.key, Server: tt.server}
				if want == "" {
					if _, err := client.Dial(t.Context(), addr); !errs.Is(err, tt.kind) || errs.HintOf(err) == "" {
						t.Errorf("%v (kind %v), want kind %v and a hint", err, errs.KindOf(err), tt.kind)
					}
					return
				}
				cc, err := rpc.NewClient(client, addr)
				if err != nil {
					t.Fatal(err)
				}
				defer cc.Close()
				got, err := rpc.CallUnary(t.Context(), cc, rpc.ErrorCodec{}, rpc.Method{Service: "test", Name: "Who"}, nil)
				if err != nil || string(got) != want {
					t.Errorf("%q, %v; want %q", got, err, want)
				}
			})
		}
	}
}

// Between hosts nothing is spoken in the clear, and Raft nowhere without the
// key.
func TestSecuredRefusals(t *testing.T) {
	key := trust.New()
	addr, m := secureServer(t, far{rpc.TCP{}}, key)
	conn := dial(t, rpc.TCP{}, addr)
	if _, err := conn.Write([]byte("PRI * HTTP/2.0\r\n")); err != nil {
		t.Fatal(err)
	}
	if n, err := conn.Read(make([]byte, 1)); n != 0 || err == nil {
		t.Error("a server answers another host without TLS")
	}
	local, nm := secureServer(t, rpc.TCP{}, key)
	m.Raft(1)
	nm.Raft(1)
	for name, tt := range map[string]struct {
		net  rpc.Network
		addr string
	}{"near": {rpc.TCP{}, local}, "far": {rpc.Secured{Network: far{rpc.TCP{}}, Server: key.Public()}, addr}} {
		lis, err := rpc.TCP{}.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		stranger, err := rpc.NewMux(rpc.MuxConfig{Network: tt.net, Cluster: cluster(1)}, lis)
		if err != nil {
			t.Fatal(err)
		}
		layer := stranger.Raft(1)
		if _, err := layer.Dial("127.0.0.1:1", time.Second); err == nil {
			t.Error("dialed nobody")
		}
		if _, err := layer.Dial(raft.ServerAddress(tt.addr), 10*time.Second); !errs.Is(err, errs.Refused) || errs.HintOf(err) == "" {
			t.Errorf("%s: Raft without the key: %v", name, err)
		}
		if err := stranger.Close(); err != nil {
			t.Error(err)
		}
	}
}

// Who took over a server's port cannot use a greeting to get into another one.
func TestGreetingCannotBePassedOn(t *testing.T) {
	key := trust.New()
	addr, _ := secureServer(t, rpc.TCP{}, key)
	trap, err := rpc.TCP{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer trap.Close()
	go func() {
		victim, err := trap.Accept()
		trap.Close() // the victim tries TLS next, which nobody can read by passing it on
		if err != nil {
			return
		}
		defer victim.Close()
		server, err := rpc.TCP{}.Dial(context.Background(), addr)
		if err != nil {
			return
		}
		defer server.Close()
		buf := make([]byte, 64)
		if n, err := victim.Read(buf); err == nil {
			server.Write(buf[:n])
		}
		if n, err := server.Read(buf); err == nil {
			victim.Write(buf[:n])
		}
		victim.Read(buf)
	}()
	if _, err := (rpc.Secured{Network: rpc.TCP{}, Key: key}).Dial(t.Context(), trap.Addr().String()); !errs.Is(err, errs.Mismatch) {
		t.Errorf("%v, want a mismatch", err)
	}
}

// A server that accepts and says nothing costs the dialer its context only.
func TestSecuredHungServer(t *testing.T) {
	lis, err := rpc.TCP{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer lis.Close()
	for _, n := range []rpc.Network{rpc.TCP{}, far{rpc.TCP{}}} {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		if _, err := (rpc.Secured{Network: n, Key: trust.New()}).Dial(ctx, lis.Addr().String()); !errs.Is(err, errs.Timeout) {
			t.Errorf("%v, want a timeout", err)
		}
		cancel()
	}
}
