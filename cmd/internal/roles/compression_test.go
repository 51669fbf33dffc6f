package roles

import (
	"context"
	"errors"
	"testing"
	"time"

	"agentdrive/chunkserver/chunktest"
	"agentdrive/chunkserver/engine"
	"agentdrive/internal/testing/fakedisk"
	"agentdrive/metaserver/meta"
)

// notingStore notes what it is asked to compress.
type notingStore struct {
	*engine.Store
	end      engine.LogPosition
	excluded map[uint64]bool
}

func (s *notingStore) CompressUpTo(end engine.LogPosition, excluded map[uint64]bool) {
	s.end, s.excluded = end, excluded
}

func TestCompressionSchedule(t *testing.T) {
	opened, err := engine.Open(engine.Config{FS: fakedisk.NewMem(), Dir: "/store", Cluster: chunktest.Cluster, Server: 1, SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer opened.Close()
	store, calls, failure := &notingStore{Store: opened}, 0, error(nil)
	schedule := compressionSchedule{store: store, hidden: func(context.Context) ([]meta.DriveID, error) {
		calls++
		return []meta.DriveID{7}, failure
	}}
	view := meta.MapReply{ClusterVersion: meta.GateCompression - 1, CompressAfter: time.Minute}
	want := func(second int64, end engine.LogPosition) {
		t.Helper()
		if err := schedule.advance(t.Context(), view.Compression(), time.Unix(second, 0)); !errors.Is(err, failure) || store.end != end {
			t.Fatalf("after %d s, the store compresses up to %v, want %v: %v", second, store.end, end, err)
		}
	}
	none, first := engine.LogPosition{}, store.LogEnd()
	want(0, none)
	want(100, none)
	view.ClusterVersion = meta.GateCompression
	want(100, none)
	chunktest.MustPut(t, store, chunktest.Block(1, 10))
	second := store.LogEnd()
	want(130, none)
	want(160, first)
	failure = errors.New("no leader")
	want(190, first)
	failure = nil
	want(195, second)
	want(300, second)
	if calls != 3 || !store.excluded[7] {
		t.Errorf("%d lists of hidden drives, and %v is excluded", calls, store.excluded)
	}
	view.CompressAfter = meta.NeverCompress
	want(305, none)
	view.CompressAfter = 0 // the default
	want(310, none)
	want(340, second)
}
