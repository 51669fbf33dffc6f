package maintenance

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	// MaxLostObjects bounds the record of lost objects, and the reads that fill it.
	MaxLostObjects  = 256
	maxCause        = 512 // bytes of an error message
	recheckInterval = 30 * time.Second
)

// ObjectAuditor keeps the list of a group's blocks whose S3 objects cannot be read. It
// reads the objects that a listing lacks and those that a chunk server failed to read.
// A block leaves the list when it is freed or can be read again.
type ObjectAuditor struct {
	m    *Worker
	wake trigger

	listDue, recheckDue int64 // monotonic time
	rechecks            int   // rotates the list

	mu       sync.Mutex // guards the fields below; leaf
	listed   uint64     // the last term in which the buckets were listed
	suspects map[chunk.BlockID]bool
}

func newObjectAuditor(env *Env) *ObjectAuditor {
	return &ObjectAuditor{m: NewWorker(env), wake: newTrigger(), suspects: map[chunk.BlockID]bool{}}
}

// suspect has the next pass read the objects of some blocks.
func (a *ObjectAuditor) suspect(ids []chunk.BlockID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, id := range ids {
		if len(a.suspects) < chunk.MaxPerCall {
			a.suspects[id] = true
		}
	}
}

// Audited reports whether the stored list has everything that is known in this term.
func (a *ObjectAuditor) Audited() bool {
	term, leading := a.m.Group.IsLeading()
	a.mu.Lock()
	defer a.mu.Unlock()
	return leading && a.listed == term && len(a.suspects) == 0
}

// Pass reads the suspect objects, lists the buckets if that is due, and commits any change.
func (a *ObjectAuditor) Pass(ctx context.Context) error {
	if a.m.Group.ClusterVersion() < meta.GateObjectAudit {
		return nil
	}
	if err := a.m.RefreshMap(ctx, false); err != nil {
		return err
	}
	term, _ := a.m.Group.IsLeading()
	a.mu.Lock()
	suspects := slices.Collect(maps.Keys(a.suspects))
	list := a.listed != term || a.m.Clock.Mono() >= a.listDue
	a.mu.Unlock()

	var stored state.SetLostObjects
	err := a.m.Read(func(v kv.View) (err error) {
		stored, err = state.LostObjects(v)
		return err
	})
	if err != nil {
		return err
	}
	round := &objectRound{via: &relays{m: a.m}, lost: stored}
	if err := a.recheck(ctx, round); err != nil {
		return err
	}
	// A full list may have left some out.
	list = list || len(stored.Blocks) == MaxLostObjects && !round.full()
	for i := 0; i < len(suspects) && err == nil; i++ {
		err = round.add(ctx, suspects[i])
	}
	if list && err == nil {
		err = round.listBuckets(ctx)
	}
	if !slices.Equal(round.lost.Blocks, stored.Blocks) {
		a.m.Log.Warn("the set of unreadable S3 objects has changed", "group", a.m.ID, "objects", len(round.lost.Blocks), "cause", round.lost.Cause)
		if err := a.m.Group.Submit(ctx, &round.lost); err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if list {
		a.listed, a.listDue = term, a.m.Clock.Mono()+int64(auditInterval)
	}
	for _, id := range suspects {
		delete(a.suspects, id)
	}
	return nil
}

// recheck drops the blocks that have left S3. Now and then it also reads listed objects,
// up to the first that is still lost.
func (a *ObjectAuditor) recheck(ctx context.Context, r *objectRound) error {
	now, ids := a.m.Clock.Mono(), r.lost.Blocks
	read := now >= a.recheckDue && len(ids) > 0
	if read {
		a.recheckDue, a.rechecks = now+int64(recheckInterval), a.rechecks+1
	}
	var fine []chunk.BlockID
	for i := range ids {
		id := ids[(a.rechecks+i)%len(ids)]
		rec, inS3, err := r.record(id)
		if err != nil {
			return err
		}
		if inS3 && read {
			read = r.read(ctx, id, rec) == nil
		}
		if !inS3 || read {
			fine = append(fine, id)
		}
	}
	r.lost.Blocks = slices.DeleteFunc(slices.Clone(ids), func(id chunk.BlockID) bool { return slices.Contains(fine, id) })
	return nil
}

// objectRound is one pass of an ObjectAuditor.
type objectRound struct {
	via  *relays
	lost state.SetLostObjects
}

func (r *objectRound) full() bool { return len(r.lost.Blocks) >= MaxLostObjects }

func liveInS3(rec *tree.BlockRec) bool {
	return rec.State == tree.BlockLive && rec.Cold != nil && rec.Cold.InS3()
}

// record reads a block's record. A block in a user's bucket counts as in S3 only while a drive has its
// file: after a refresh, it is normal that old states of the drive keep versions which the bucket has dropped.
func (r *objectRound) record(id chunk.BlockID) (rec tree.BlockRec, inS3 bool, err error) {
	var file *meta.VanishedFile
	err = r.via.m.Read(func(v kv.View) (err error) {
		if rec, _, err = tree.Block(v, id); err == nil && rec.Source() != nil {
			file, err = state.ImportedFile(v, rec.Source())
		}
		return err
	})
	return rec, file != nil || liveInS3(&rec), err
}

func (r *objectRound) read(ctx context.Context, id chunk.BlockID, rec tree.BlockRec) error {
	return r.via.call(ctx, func(ctx context.Context, _ chunk.ServerID, c *chunkclient.Client) error {
		_, err := chunk.Get(ctx, c, r.via.m.Grant(chunk.RightRead), id, 0, rec.Len)
		return err
	})
}

// add lists a block if its object cannot be read although the bucket can.
func (r *objectRound) add(ctx context.Context, id chunk.BlockID) error {
	rec, inS3, err := r.record(id)
	if err != nil || !inS3 || r.full() || slices.Contains(r.lost.Blocks, id) {
		return err
	}
	failure := r.read(ctx, id, rec)
	if failure == nil {
		return nil
	}
	if !errs.Is(failure, errs.Corrupt) {
		if rec.Source() != nil {
			return nil // an outage; the next failed read makes the block a suspect again
		}
		// Such as a denial for this object's encryption key. The second read tells
		// that from an outage that has just ended.
		err := r.via.call(ctx, func(ctx context.Context, _ chunk.ServerID, c *chunkclient.Client) error {
			return c.CheckBucket(ctx, r.via.m.Grant(chunk.RightRead), rec.Cold.Bucket)
		})
		if err != nil || r.read(ctx, id, rec) == nil {
			return err
		}
	}
	cause := failure.Error()
	r.lost.Blocks, r.lost.Cause = append(r.lost.Blocks, id), strings.ToValidUTF8(cause[:min(len(cause), maxCause)], "")
	return nil
}

// listing reads the objects of a bucket in order.
type listing struct {
	page []chunk.Info
	last chunk.BlockID
	done bool
}

// has reports whether an object is listed. The ids of successive calls must ascend.
func (l *listing) has(ctx context.Context, via *relays, bucket string, id chunk.BlockID) (bool, error) {
	for !l.done && compareIDs(l.last, id) < 0 {
		page, err := via.listObjects(ctx, bucket, l.last)
		if err != nil {
			return false, err
		}
		l.page, l.done = page, len(page) < chunk.MaxPerCall
		if len(page) > 0 {
			l.last = page[len(page)-1].ID
		}
	}
	_, found := slices.BinarySearchFunc(l.page, id, func(o chunk.Info, id chunk.BlockID) int { return compareIDs(o.ID, id) })
	return found, nil
}

// listBuckets compares the block table with the buckets. Both have the same order.
func (r *objectRound) listBuckets(ctx context.Context) error {
	drives, err := r.via.m.TieredDrives()
	if err != nil {
		return err
	}
	listings := map[string]*listing{}
	return r.via.m.scanTiered(ctx, drives, chunk.BlockID{}, func(page []candidate) error {
		for _, c := range page {
			if !liveInS3(&c.rec) || r.full() {
				continue
			}
			bucket := c.rec.Cold.Bucket
			if listings[bucket] == nil {
				listings[bucket] = &listing{}
			}
			listed, err := listings[bucket].has(ctx, r.via, bucket, c.rec.Cold.PieceID(c.id, 0))
			if err == nil && !listed {
				err = r.add(ctx, c.id)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}
