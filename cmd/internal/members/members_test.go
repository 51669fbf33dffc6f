package members

import (
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

var (
	ours, theirs = strings.Repeat("aa", 16), strings.Repeat("bb", 16)
	quiet        = slog.New(slog.DiscardHandler)
)

// server answers with a map. Without one, it is unavailable.
type server struct {
	address string
	view    atomic.Pointer[meta.MapReply]
}

func newServer(t *testing.T, key *trust.Key) *server {
	listener, err := rpc.TCP{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: rpc.TCP{}, Key: key, Cluster: [16]byte{1}, Server: 1, Log: quiet}, listener)
	if err != nil {
		t.Fatal(err)
	}
	s, services := &server{address: listener.Addr().String()}, grpc.NewServer(rpc.ServerOptions()...)
	rpc.RegisterUnary(services, rpc.ErrorCodec{ToWire: rpcerr.ToStatus}, meta.AdminService, map[string]rpc.UnaryHandler{
		meta.CallMap: func(context.Context, []byte) ([]byte, error) {
			if view := s.view.Load(); view != nil {
				return json.Marshal(view)
			}
			return nil, errs.E("", errs.Unavailable, "down", nil)
		},
	})
	go services.Serve(mux.GRPC())
	go mux.Serve()
	t.Cleanup(func() {
		services.Stop()
		mux.Close()
	})
	return s
}

func mapOf(cluster string, formed byte, s *server) *meta.MapReply {
	return &meta.MapReply{Cluster: cluster, Formation: incarnation.ID{formed}, MetaServers: []meta.ServerInfo{{ID: 1, Address: s.address}}}
}

// replaced returns a memory whose configured server has been replaced. Both servers are down.
func replaced(t *testing.T) (m Memory, retired, current *server) {
	key := trust.New()
	retired, current = newServer(t, key), newServer(t, key)
	m = Memory{Data: t.TempDir(), Configured: []string{retired.address}, Key: key}
	for _, s := range []*server{retired, current} {
		if err := m.Save(mapOf(ours, 1, s)); err != nil {
			t.Fatal(err)
		}
	}
	return m, retired, current
}

func expectAwait(t *testing.T, m Memory, want string) {
	t.Helper()
	if got := m.Await(t.Context(), quiet); !slices.Equal(got, []string{want}) {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestFindsOnlyTheRememberedCluster(t *testing.T) {
	m, _, current := replaced(t)
	if !m.AllRetired() {
		t.Error("the configured server still counts as a member")
	}
	for name, view := range map[string]*meta.MapReply{"down": nil, "another cluster": mapOf(theirs, 1, current), "another incarnation": mapOf(ours, 2, current)} {
		current.view.Store(view)
		if got, found := m.Find(t.Context()); found || !slices.Equal(got, m.Configured) {
			t.Errorf("%s: %v, %t", name, got, found)
		}
	}
	current.view.Store(mapOf(ours, 1, current))
	expectAwait(t, m, current.address)
}

func TestRetiredAddressWithAnotherKey(t *testing.T) {
	m, _, current := replaced(t)
	stranger := newServer(t, trust.New())
	stranger.view.Store(mapOf(theirs, 1, stranger))
	current.view.Store(mapOf(ours, 1, current))
	m.Configured = []string{stranger.address}
	if err := m.Save(mapOf(ours, 1, current)); err != nil {
		t.Fatal(err)
	}
	expectAwait(t, m, current.address)
}

func TestConfiguredClusterComesFirst(t *testing.T) {
	m, retired, _ := replaced(t)
	retired.view.Store(mapOf(theirs, 1, retired))
	expectAwait(t, m, retired.address)
}

func TestWrongKeyDoesNotWait(t *testing.T) {
	m, retired, _ := replaced(t)
	m.Key = trust.New()
	expectAwait(t, m, retired.address)
}

func TestRecordsThatDoNotApply(t *testing.T) {
	m, retired, current := replaced(t)
	current.view.Store(mapOf(ours, 1, current))
	unrelated := m
	unrelated.Configured = []string{"127.0.0.1:1"}
	expectAwait(t, unrelated, "127.0.0.1:1")
	if err := os.WriteFile(m.file(ours), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	expectAwait(t, m, retired.address)
}

func TestUnconfirmedClusterIsNotSaved(t *testing.T) {
	m, retired, current := replaced(t)
	empty := mapOf(ours, 2, retired)
	empty.Unconfirmed = true
	if err := m.Save(empty); err != nil {
		t.Fatal(err)
	}
	current.view.Store(mapOf(ours, 1, current))
	expectAwait(t, m, current.address)
}

func TestOnlyTheHolderOfTheLockKeepsAsking(t *testing.T) {
	need.Time(t)
	m, _, current := replaced(t)
	current.view.Store(mapOf(ours, 1, current))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var held []bool
	m.Follow(ctx, func(*meta.MapReply) {
		lock, err := m.lock(ours)
		if err == nil {
			lock.Close()
		}
		if held = append(held, errs.Is(err, errs.Locked)); len(held) == 2 {
			stop()
		}
	})
	if !slices.Equal(held, []bool{false, true}) {
		t.Errorf("the lock was held at the maps: %v", held)
	}
}
