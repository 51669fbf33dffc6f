package fsck

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// action repairs one copy of a block, lists a drive again, or restores a stub.
type action struct {
	Block  chunk.BlockID
	Server chunk.ServerID
	Source chunk.ServerID // to copy it from; 0 deletes it

	Group  uint32 `json:",omitempty"` // set to rebuild the server's shard, or with Bucket, Drive or Stub
	Bucket string `json:",omitempty"` // has the object to delete

	Drive meta.DriveID `json:",omitempty"`
	Name  string       `json:",omitempty"` // for the drive

	Stub *state.RestoreStub `json:",omitempty"`
}

func (a action) deletes() bool { return a.Bucket != "" || a.Group == 0 && a.Source == 0 }

func (a action) String() string {
	if a.Stub != nil {
		return fmt.Sprintf("restore the record, for drive %d", a.Stub.Writer)
	}
	if a.Drive != 0 {
		return fmt.Sprintf("list it as the drive %s, without its permissions", a.Name)
	}
	if a.deletes() {
		return "delete it"
	}
	if a.Group != 0 {
		return "rebuild it from the other shards"
	}
	return fmt.Sprintf("copy it from chunk server %d", a.Source)
}

func (a action) subject() string {
	if a.Stub != nil {
		return fmt.Sprintf("layer %d of group %d", a.Stub.Layer, a.Group)
	}
	if a.Drive != 0 {
		return "drive " + a.Name
	}
	return fmt.Sprintf("block %v on chunk server %d", a.Block, a.Server)
}

func (a action) apply(ctx context.Context, cluster *snapshot.Cluster) error {
	if a.Stub != nil {
		return cluster.Call(ctx, a.Group, snapshot.CallStub, &snapshot.StubCall{Group: a.Group, RestoreStub: *a.Stub}, &meta.Empty{})
	}
	if a.Drive != 0 {
		return cluster.Call(ctx, 0, snapshot.CallRelist, &meta.GroupDriveCall{Group: a.Group, Drive: a.Drive, Name: a.Name}, &meta.Empty{})
	}
	grant, ids := cluster.Grant(chunk.RightRead|chunk.RightWrite|chunk.RightDelete), []chunk.BlockID{a.Block}
	return cluster.AtChunkServer(ctx, a.Server, func(ctx context.Context, c *chunkclient.Client) error {
		switch {
		case a.Bucket != "":
			if err := checkOwner(ctx, cluster, a.Group, a.Bucket); err != nil {
				return err
			}
			return c.DeleteObjects(ctx, cluster.GroupGrant(a.Group, chunk.RightDelete), a.Bucket, ids)
		case a.Group != 0:
			return rebuildShard(ctx, cluster, c, a)
		case a.Source == 0:
			return c.Delete(ctx, grant, ids)
		}
		results, err := c.Pull(ctx, grant, cluster.Chunks.Addr(a.Source), ids)
		if err != nil {
			return err
		}
		return results[0].Err
	})
}

// plan is a list of actions in a temporary file, since it can be long.
type plan struct{ file *os.File }

func newPlan(dir string) (*plan, error) {
	file, err := os.CreateTemp(dir, "plan-")
	return &plan{file}, snapshot.TempError(err)
}

func (p *plan) close() { p.file.Close() }

func (p *plan) add(a action) error {
	return snapshot.TempError(json.NewEncoder(p.file).Encode(a))
}

// execute tries every action, or every one that deletes nothing. It returns how many
// succeeded and the first failure.
func (p *plan) execute(ctx context.Context, cluster *snapshot.Cluster, mayDelete bool) (done uint64, failure error) {
	if _, err := p.file.Seek(0, io.SeekStart); err != nil {
		return 0, err
	}
	for r := json.NewDecoder(p.file); ctx.Err() == nil; {
		var a action
		if err := r.Decode(&a); errors.Is(err, io.EOF) {
			return done, failure
		} else if err != nil {
			return done, err
		}
		if a.deletes() && !mayDelete {
			continue
		}
		if err := a.apply(ctx, cluster); err != nil {
			failure = cmp.Or(failure, fmt.Errorf("cannot repair %s: %w", a.subject(), err))
		} else {
			done++
		}
	}
	return done, ctx.Err()
}
