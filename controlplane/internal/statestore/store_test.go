package statestore

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"testing"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
	"agentdrive/volumes"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newStore(t *testing.T) Store {
	network, key, cluster, servers := memnet.New(), trust.New(), [16]byte{1}, []string{"meta:1"}
	servertest.Serve(t, network.Host("meta"), servers[0], cluster, key)
	chunktest.Serve(t, network.Host("chunk"), "chunk:1", memstore.New(cluster), chunkserver.Config{Cluster: cluster, Key: key})
	client, err := metaclient.New(metaclient.Config{Servers: servers, Network: network.Host("test"), Key: key})
	must(t, err)
	defer client.Close()
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(cluster[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	must(t, client.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)))
	catalog, err := volumes.NewCatalog(volumes.Config{Servers: servers, Network: network.Host("test"), Key: key, Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(func() { catalog.Close() })
	return Store{catalog}
}

func TestStreamIsCompleteOrAbsent(t *testing.T) {
	s, ctx := newStore(t), t.Context()
	var got []byte
	read := func(r io.Reader) (err error) { got, err = io.ReadAll(r); return err }
	large := make([]byte, 8<<20+1)
	rand.Read(large[:3<<20])
	for _, want := range [][]byte{large, nil, []byte("x")} {
		size, err := s.Write(ctx, "a-1", func(w io.Writer) error { _, err := w.Write(want); return err })
		must(t, err)
		must(t, s.Read(ctx, "a-1", read))
		if !bytes.Equal(got, want) || size > 4<<20 {
			t.Errorf("wrote %d bytes as %d, and read %d", len(want), size, len(got))
		}
	}
	must(t, s.Delete(ctx, "a-1"))
	if _, err := s.Write(ctx, "b", func(io.Writer) error { return io.ErrClosedPipe }); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("a failed write returned %v", err)
	}
	for _, owner := range []string{"a-1", "b"} {
		if err := s.Read(ctx, owner, read); !errs.Is(err, errs.NotExist) {
			t.Errorf("reading %s returned %v", owner, err)
		}
		must(t, s.Delete(ctx, owner))
	}
}
