package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/consensus"
)

func TestCloseWithStreamsOpen(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("demo"))
	for range 2 {
		if err := w.srv.Close(); err != nil {
			t.Fatal(err)
		}
	}
	for err := error(nil); err == nil; { // it may say that it does not lead any more
		_, err = se.s.Recv()
	}
	if w.ctx.Err() != nil {
		t.Error("the stream of a closed server goes on")
	}
	err := w.mc.At(w.ctx, metaAddr, meta.CallCreate, &meta.DriveCall{Name: "late"}, new(meta.DriveInfo))
	if !errs.Is(err, errs.Unavailable) {
		t.Errorf("a call of a closed server: %v", err)
	}
}

// A group that cannot open gives back its place in the mux, and those opened
// before it are closed: the same process can try again.
func TestOpenFailsHalfWay(t *testing.T) {
	dir := t.TempDir()
	blocker := filepath.Join(dir, "group-1")
	if err := os.WriteFile(blocker, []byte("in the way"), 0o600); err != nil {
		t.Fatal(err)
	}
	host := memnet.New().Host("m1")
	ln, err := host.Listen(metaAddr)
	if err != nil {
		t.Fatal(err)
	}
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: host, Key: testKey, Cluster: testCluster, Server: 1, Advertise: metaAddr}, ln)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mux.Close() })
	open := func() (*Server, error) {
		return Open(Config{
			ID: 1, Cluster: testCluster, Key: testKey, Dir: dir, Addr: metaAddr, Peers: []consensus.Peer{{ID: 1, Addr: metaAddr}},
			Network: host, Mux: mux,
		}, grpc.NewServer(rpc.ServerOptions()...))
	}
	if _, err := open(); err == nil || !strings.Contains(err.Error(), "group 1") {
		t.Fatalf("open with a file in the way: %v", err)
	}
	if err := os.Remove(blocker); err != nil {
		t.Fatal(err)
	}
	s, err := open()
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestHostileAdminCalls(t *testing.T) {
	w := newWorld(t)
	huge := strings.Repeat("x", 2<<20)
	hex := w.srv.cfg.clusterHex()
	for _, c := range []struct {
		method string
		call   any
		kind   errs.Kind
	}{
		{meta.CallCreate, &meta.DriveCall{Name: huge}, errs.NameTooLong},
		{meta.CallCreate, &meta.DriveCall{Name: "a/b"}, errs.Invalid},
		{meta.CallCreate, nil, errs.Invalid}, // JSON null: no name
		{meta.CallCreate, &meta.DriveCall{Name: "a", Group: 99}, errs.Invalid},
		{meta.CallCreate, []int{1}, errs.Invalid},
		{meta.CallDelete, &meta.DriveCall{Name: huge}, errs.NotExist},
		{meta.CallFindDrive, nil, errs.NotExist},
		{meta.CallInitDrive, &meta.GroupDriveCall{Group: 1, Drive: 9, Name: huge}, errs.NameTooLong},
		{meta.CallDropDrive, &meta.GroupDriveCall{Group: 1 << 31, Drive: 9}, errs.Invalid},
		{meta.CallGroup, &meta.GroupCall{Group: 1<<32 - 1}, errs.Invalid},
		{meta.CallRegister, &meta.RegisterCall{Cluster: "other", Server: meta.ServerInfo{ID: 9, Address: "x:1"}}, errs.Mismatch},
		{meta.CallRegister, &meta.RegisterCall{Cluster: hex, Server: meta.ServerInfo{ID: 9, Address: huge}}, errs.NameTooLong},
		{meta.CallRegister, &meta.RegisterCall{Cluster: hex}, errs.Invalid},
		{"NoSuchCall", &meta.Empty{}, errs.Unsupported},
	} {
		err := w.mc.At(w.ctx, metaAddr, c.method, c.call, new(map[string]any))
		if !errs.Is(err, c.kind) {
			msg := "nil"
			if err != nil {
				msg = err.Error()
			}
			t.Errorf("%s: kind %v, want %v: %.200s", c.method, errs.KindOf(err), c.kind, msg)
		}
	}
	w.drive("fine")
}

func TestGreetingOfAnotherCluster(t *testing.T) {
	w := newWorld(t)
	s, err := w.mc.OpenStream(w.ctx, [16]byte{9}, 1, metaAddr)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := s.Recv(); !errs.Is(err, errs.Mismatch) || errs.HintOf(err) == "" {
		t.Errorf("got %v", err)
	}
}
