package server_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/chunkserver/server"
	"agentdrive/chunkserver/servertest"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/memnet"
)

// withoutDigests registers the methods of a server of release 5fe0fb56.
type withoutDigests struct{ *grpc.Server }

func (s withoutDigests) RegisterService(desc *grpc.ServiceDesc, impl any) {
	desc.Methods = slices.DeleteFunc(desc.Methods, func(m grpc.MethodDesc) bool { return m.MethodName == chunkrpc.Digests })
	s.Server.RegisterService(desc, impl)
}

func serveOld(t *testing.T, network rpc.Network, addr string, store chunk.Store) string {
	lis, err := network.Listen(addr)
	if err != nil {
		t.Fatal(err)
	}
	mux, muxErr := rpc.NewMux(rpc.MuxConfig{Network: network, Cluster: chunktest.Cluster, Log: slog.New(slog.DiscardHandler)}, lis)
	srv, err := server.New(store, server.Config{Cluster: chunktest.Cluster, Key: chunktest.Key})
	if err := errors.Join(muxErr, err); err != nil {
		t.Fatal(err)
	}
	gs := grpc.NewServer(rpc.ServerOptions()...)
	srv.Register(withoutDigests{gs})
	go gs.Serve(mux.GRPC())
	go srv.ServeData(mux.Data())
	go mux.Serve()
	t.Cleanup(func() {
		gs.Stop()
		if err := errors.Join(srv.Close(), mux.Close()); err != nil {
			t.Error(err)
		}
	})
	return lis.Addr().String()
}

func TestDigests(t *testing.T) {
	n, store := memnet.New(), memstore.New(chunktest.Cluster)
	good, damaged := chunktest.Block(1, 100_000), chunktest.Block(2, 10)
	chunktest.MustPut(t, store, good)
	chunktest.MustPut(t, store, damaged)
	store.Rot(damaged.ID, 5)
	key, ids := chunk.NewDigestKey(), []chunk.BlockID{damaged.ID, good.ID, {9}}
	want := []chunk.Digest{{}, {Info: chunk.Info{ID: good.ID, Owner: good.Owner, Len: 100_000}, Sum: key.Sum(good.Data)}, {}}
	if chunk.NewDigestKey().Sum(good.Data) == want[1].Sum {
		t.Error("the digest does not depend on the key")
	}
	session := chunktest.Grant()
	session.Owner = good.Owner
	session.Sign(chunktest.Key)
	for _, addr := range []string{serve(t, n.Host("new"), "new:0", store), serveOld(t, n.Host("old"), "old:0", store)} {
		c := dial(t, n.Host("m1"), addr)
		if got, err := c.Digests(t.Context(), chunktest.Grant(), key, ids); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %+v, %v", addr, got, err)
		}
		_, err := c.Digests(t.Context(), session, key, ids)
		chunktest.WantKind(t, err, errs.Refused)
	}
}

func TestDigestIsOfThePresentCopy(t *testing.T) {
	ctx, n, store := t.Context(), memnet.New(), memstore.New(chunktest.Cluster)
	unlisted := func(context.Context, uint32, uint64, chunk.BlockID) (bool, error) { return false, nil }
	addr := servertest.Serve(t, n.Host("c"), "c:0", store, server.Config{Cluster: chunktest.Cluster, Key: chunktest.Key, Listed: unlisted})
	c, own := dial(t, n.Host("m1"), addr), chunktest.Grant()
	first, second := chunktest.Block(1, 100), chunktest.Block(2, 100)
	first.ID = chunk.LogID{1}.Block(chunk.LogPosition(0).NextLog())
	second.ID, second.Owner = first.ID, first.Owner
	session := chunktest.Signed(chunk.Grant{Cluster: chunktest.Cluster, Owner: first.Owner, Rights: chunk.RightWrite | chunk.Provisional})
	key, ids := first.Owner.DigestKey(chunktest.Key), []chunk.BlockID{first.ID}
	remove := func() error { return c.Delete(ctx, own, ids) }
	rot := func() error { store.Rot(first.ID, 5); return nil }
	for name, tt := range map[string]struct {
		change func() error
		want   []byte // nil: no digest
	}{
		"not read again":         {rot, first.Data},
		"deleted":                {remove, nil},
		"stored again":           {func() error { return errors.Join(remove(), c.Put(ctx, session, second)) }, second.Data},
		"damaged and replaced":   {func() error { return errors.Join(rot(), c.Put(ctx, session, second)) }, second.Data},
		"replaced by a server":   {func() error { return c.Put(ctx, own, second) }, second.Data},
		"repaired by a server":   {func() error { return errors.Join(rot(), c.Put(ctx, own, second)) }, second.Data},
		"replaced by a record":   {func() error { return errors.Join(remove(), c.Append(ctx, own, second)) }, second.Data},
		"replacement is refused": {func() error { chunktest.WantKind(t, c.Put(ctx, session, second), errs.Exist); return nil }, first.Data},
	} {
		if err := errors.Join(remove(), c.Put(ctx, session, first), tt.change()); err != nil {
			t.Fatal(name, err)
		}
		var want chunk.Digest
		if tt.want != nil {
			want = chunk.Digest{Info: chunk.Info{ID: first.ID, Owner: first.Owner, Len: 100}, Sum: key.Sum(tt.want)}
		}
		if got, err := c.Digests(ctx, own, key, ids); err != nil || got[0] != want {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func BenchmarkDigest(b *testing.B) {
	key, data := chunk.NewDigestKey(), make([]byte, chunk.MaxBlock)
	b.SetBytes(chunk.MaxBlock)
	for b.Loop() {
		key.Sum(data)
	}
}

func TestGroupsKeepToTheirOwnBlocks(t *testing.T) {
	n, here, there := memnet.New(), memstore.New(chunktest.Cluster), memstore.New(chunktest.Cluster)
	victim, fake := chunktest.Block(1, 100), chunktest.Block(2, 100)
	fake.ID, fake.Owner.Group = victim.ID, victim.Owner.Group+1
	chunktest.MustPut(t, here, victim)
	chunktest.MustPut(t, there, fake)
	c, g, ids := dial(t, n.Host("m1"), serve(t, n.Host("c1"), "c1:0", here)), chunktest.Grant(), []chunk.BlockID{victim.ID}
	g.Owner = chunk.Owner{Group: fake.Owner.Group}
	g.Sign(chunktest.Key)
	results, err := c.Pull(t.Context(), g, serve(t, n.Host("c2"), "c2:0", there), ids)
	if err := errors.Join(err, c.Delete(t.Context(), g, ids)); err != nil {
		t.Fatal(err)
	}
	chunktest.WantKind(t, results[0].Err, errs.Exist)
	chunktest.WantBlock(t, here, victim)
	_, err = c.Fetch(t.Context(), g, victim.ID)
	chunktest.WantKind(t, err, errs.NotExist)
	_, err = chunk.Get(t.Context(), c, g, victim.ID, 0, 1)
	chunktest.WantKind(t, err, errs.NotExist)
}

// cutStore has lost the end of its log in a crash, so it cannot say that a block does not exist.
type cutStore struct{ chunk.Store }

func (cutStore) Read(context.Context, chunk.Grant, chunk.BlockID, uint32, []byte) error {
	return errs.E("", errs.Corrupt, "torn or damaged", nil)
}

// The recovery of a write log takes errs.NotExist for its end. A server's grant has its cluster incarnation in Root.
func TestServersHearOfTornBlocks(t *testing.T) {
	n := memnet.New()
	c := dial(t, n.Host("m1"), serve(t, n.Host("c"), "c:0", cutStore{memstore.New(chunktest.Cluster)}))
	g := chunktest.Grant()
	g.Root = 7
	_, err := chunk.Get(t.Context(), c, chunktest.Signed(g), chunk.BlockID{9}, 0, 1)
	chunktest.WantKind(t, err, errs.Corrupt)
}
