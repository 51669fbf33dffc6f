package server

import (
	"context"
	"encoding/json"
	"sync"
	"testing"

	"google.golang.org/grpc"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// losingReply returns a client whose first successful call of a method seems to fail, as in an election.
// meanwhile runs before the client repeats the call.
func (w *world) losingReply(lost string, meanwhile func()) *metaclient.Client {
	var once sync.Once
	handlers := map[string]rpc.UnaryHandler{}
	for _, method := range []string{meta.CallHello, meta.CallFindDrive, meta.CallInspectSnapshot, lost} {
		handlers[method] = func(ctx context.Context, call []byte) ([]byte, error) {
			var reply json.RawMessage
			err := w.mc.At(ctx, metaAddr, method, json.RawMessage(call), &reply)
			if err == nil && method == lost {
				once.Do(func() {
					meanwhile()
					err = errs.E("", errs.NotLeader, "the leadership was lost", nil)
				})
			}
			return reply, err
		}
	}
	ln, err := w.net.Host("lossy").Listen("lossy:1")
	if err != nil {
		w.t.Fatal(err)
	}
	gs := grpc.NewServer(rpc.ServerOptions()...)
	rpc.RegisterUnary(gs, rpc.ErrorCodec{ToWire: rpcerr.ToStatus}, meta.AdminService, handlers)
	go gs.Serve(ln)
	w.t.Cleanup(gs.Stop)
	client, err := metaclient.New(metaclient.Config{Servers: []string{"lossy:1"}, Network: w.net.Host("operator")})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { client.Close() })
	return client
}

func TestRepeatedDriveDeletionSucceeds(t *testing.T) {
	w := newWorld(t)
	client, call := w.losingReply(meta.CallDelete, func() {}), meta.DriveCall{Name: w.drive("old").Name}
	if err := client.DeleteDrive(w.ctx, call); err != nil {
		t.Fatal(err)
	}
	wantError(t, client.DeleteDrive(w.ctx, call), errs.NotExist, "old")
}

func TestRepeatedDriveDeletionSparesTheNextDriveOfItsName(t *testing.T) {
	w := newWorld(t)
	old := w.drive("work")
	client := w.losingReply(meta.CallDelete, func() {
		if _, err := w.mc.CreateDrive(w.ctx, old.Name); err != nil {
			t.Error(err)
		}
	})
	if err := client.DeleteDrive(w.ctx, meta.DriveCall{Name: old.Name}); err != nil {
		t.Fatal(err)
	}
	var next meta.DriveInfo
	w.call(0, meta.CallFindDrive, &meta.DriveCall{Name: old.Name}, &next)
	if next.ID == old.ID {
		t.Error("the old drive is still there")
	}
}

func TestRepeatedSnapshotDeletionSucceeds(t *testing.T) {
	w := newWorld(t)
	client, d := w.losingReply(meta.CallDeleteSnapshot, func() {}), w.drive("work")
	if _, err := w.mc.CreateSnapshot(w.ctx, d.Name, "old", ""); err != nil {
		t.Fatal(err)
	}
	if err := client.DeleteSnapshot(w.ctx, d.Name, "old", false); err != nil {
		t.Fatal(err)
	}
	wantError(t, client.DeleteSnapshot(w.ctx, d.Name, "old", false), errs.NotExist, "old")
}
