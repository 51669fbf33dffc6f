package metaclient

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/metaserver/meta"
)

func TestSettingsReachAServerOfRelease06(t *testing.T) {
	f := newFakes(t)
	listener, err := f.net.Host("a").Listen("a:1")
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex // guards got
	var got []string
	record := func(_ context.Context, call []byte) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		got = append(got, string(call))
		return []byte("{}"), nil
	}
	server := grpc.NewServer(rpc.ServerOptions()...)
	rpc.RegisterUnary(server, rpc.ErrorCodec{ToWire: rpcerr.ToStatus}, meta.AdminService, map[string]rpc.UnaryHandler{
		meta.CallMap: func(context.Context, []byte) ([]byte, error) {
			return json.Marshal(meta.MapReply{ClusterVersion: meta.ClusterV6})
		},
		meta.CallFindDrive:      func(context.Context, []byte) ([]byte, error) { return json.Marshal(meta.DriveInfo{ID: 5, Group: 1}) },
		meta.CallSetPacking:     record,
		meta.CallSetSharedPages: record,
	})
	go server.Serve(listener)
	defer server.Stop()

	change := meta.SettingsChange{Names: []string{"shared-pages", "pack-after"}, To: meta.Settings{SharedPages: true, PackAfter: new(meta.Seconds(time.Second))}}
	err = f.client("a:1").SetSettings(f.ctx, "d", change)
	mu.Lock()
	defer mu.Unlock()
	if want := []string{`{"Group":1,"Drive":5,"After":1000000000}`, `{"Group":1,"Drive":5,"On":true}`}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
