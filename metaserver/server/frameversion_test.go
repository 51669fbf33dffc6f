package server

import (
	"testing"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

func TestServerAnswersInTheNewestCommonFrameVersion(t *testing.T) {
	w := newWorld(t)
	d := w.drive("d")
	conns := rpc.NewClients(w.net.Host("client"), nil)
	defer conns.Close()
	for offer, want := range map[string]uint8{"": meta.FrameVersion, "x": meta.FrameVersion, "7": 7, "300": meta.MaxFrameVersion} {
		ctx := w.ctx
		if offer != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, meta.HeaderFrameVersion, offer)
		}
		w.lastID++
		open := &meta.Open{Nonce: [16]byte{w.lastID}, Capability: meta.Capability{Drive: d.ID, Path: "/", Token: w.token(d)}}
		fs := must(rpc.OpenFrames(ctx, must(conns.Get(metaAddr)), rpc.ErrorCodec{}))
		for _, b := range [][]byte{meta.EncodeGreeting(meta.Greeting{Cluster: testCluster, Group: d.Group}), meta.EncodeBatch(nil, [][]byte{meta.EncodeFrame(nil, open)})} {
			if err := fs.Send(b); err != nil {
				t.Fatal(err)
			}
		}
		b := must(fs.Recv())
		if _, ok := must(meta.DecodeBatch(b))[0].(*meta.Welcome); !ok || meta.BatchVersion(b) != want {
			t.Errorf("offer %q: welcomed %t in version %d, want %d", offer, ok, meta.BatchVersion(b), want)
		}
	}
}

func TestClientLearnsTheFrameVersion(t *testing.T) {
	w := newWorld(t)
	d := w.drive("d")
	want := func(when string, s *metaclient.Stream, version uint8) {
		t.Helper()
		if got := s.Encode(&meta.Renew{})[0]; got != version {
			t.Errorf("%s: version %d, want %d", when, got, version)
		}
	}
	unanswered := func() *metaclient.Stream { return must(w.mc.OpenStream(w.ctx, testCluster, d.Group, "")) }
	want("without a map", unanswered(), meta.FrameVersion)
	want("after the server's answer", w.open(d).s, meta.MaxFrameVersion)
	must(w.mc.Map(w.ctx))
	want("with a map", unanswered(), meta.MaxFrameVersion)
}
