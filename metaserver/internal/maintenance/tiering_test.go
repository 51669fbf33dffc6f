package maintenance

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const testBucket = "s3://cold/data"

var (
	objectDir = fmt.Sprintf("%s/%x/1/", testBucket, testCluster)
	tokenDir  = fmt.Sprintf("%s/%x/owner-1/", testBucket, testCluster)

	toS3     = meta.TierPolicy{Bucket: testBucket, ColdAfter: time.Second}
	toShards = meta.TierPolicy{Erasure: erasure.Scheme{Data: 2, Parity: 1}, ColdAfter: time.Second}
)

// cold is a world with one block that is due for conversion.
type cold struct {
	*world
	file
	tierer    *Tierer
	collector *ObjectCollector
}

func newCold(t *testing.T, policy meta.TierPolicy) *cold {
	w := &cold{world: newWorld(t, 3)}
	w.file, w.tierer = w.write(), NewTierer(w.Env)
	w.collector = NewObjectCollector(w.tierer)
	w.must(w.worker().CheckServers(w.ctx, policy.Bucket))
	w.submit(&state.SetTiers{Drive: 1, Policy: policy})
	w.clock.Advance(2 * testGrace)
	return w
}

func (w *cold) convert() error {
	w.tierer.Recount()
	return w.tierer.Pass(w.ctx)
}

// wantPending checks that the block is not converted, and that the report says so.
func (w *cold) wantPending(why string) {
	w.t.Helper()
	use := w.tierer.Report()[1]
	if w.record(w.file.ID).Cold != nil || use.Pending != uint64(w.Len) || use.Replicated != use.Pending || !strings.Contains(use.Blocked, why) {
		w.t.Fatalf("the report is %+v, want the block pending and %q", use, why)
	}
	w.wantOn(w.file.ID, 1, 2, 3)
}

func (w *cold) wantConverted() {
	w.t.Helper()
	w.must(w.convert())
	if use := w.tierer.Report()[1]; w.record(w.file.ID).Cold == nil || use.Pending != 0 || use.Blocked != "" {
		w.t.Fatalf("the report is %+v, want the block converted", use)
	}
}

// collect deletes what has been discarded so far.
func (w *cold) collect() error {
	w.passGrace()
	w.must(w.delete())
	w.must(NewRebalancer(w.Env).Pass(w.ctx))
	w.passGrace()
	return w.collector.Pass(w.ctx)
}

func (w *cold) list(dir string) []string {
	names, err := w.objects.List(w.ctx, dir, "", 100)
	w.must(err)
	return names
}

// wantStored checks the numbers of copies or shards, and of objects.
func (w *cold) wantStored(pieces uint64, objects int) {
	w.t.Helper()
	var stored uint64
	for _, s := range w.stores {
		status, err := s.Store.Status(w.ctx)
		w.must(err)
		stored += status.Blocks
	}
	if names := w.list(objectDir); stored != pieces || len(names) != objects {
		w.t.Fatalf("%d pieces and %d objects are stored, want %d and %d", stored, len(names), pieces, objects)
	}
}

func TestFailedErasureCodingLeaksNothing(t *testing.T) {
	w := newCold(t, toShards)
	w.stores[2].fail(errAway)
	w.must(w.convert())
	w.wantPending("chunkserver 2 does not answer")
	w.stores[2].fail(errDisk, "Put")
	w.must(w.convert())
	w.wantPending("bad disk")
	w.stores[2].fail(nil)
	w.wantConverted()
	w.must(w.collect())
	w.wantOn(w.file.ID)
	w.wantStored(3, 0)
}

func TestUncommittedConversionLeaksNothing(t *testing.T) {
	for _, policy := range []meta.TierPolicy{toShards, toS3} {
		w := newCold(t, policy)
		w.group.before = refuse[*state.ConvertBlocks](errDeposed)
		w.wantKind(w.convert(), errs.NotLeader)
		w.wantStored(3, 0) // nothing is written before the intent is committed

		w.group.before = func(op state.Internal) error {
			if op, ok := op.(*state.ConvertBlocks); ok && len(op.Done.List) > 0 {
				return errAway
			}
			return nil
		}
		w.wantKind(w.convert(), errs.Unavailable)
		w.wantPending("")

		w.group.before, w.group.term = nil, 2
		w.wantConverted()
		w.must(w.collect())
		if policy == toS3 {
			w.wantStored(0, 1)
		} else {
			w.wantStored(3, 0)
		}
	}
}

func TestFailedRebuildOfAShardStaysListed(t *testing.T) {
	w := newCold(t, toShards)
	w.wantConverted()
	w.must(w.collect())
	layout := w.record(w.file.ID).Cold
	shard, target, source := layout.PieceID(w.file.ID, 0), layout.Servers[0], layout.Servers[1]
	w.lose(shard, target)
	w.must(NewAuditor(w.Env).Pass(w.ctx))
	w.stores[source].fail(errAway, "Read")
	w.wantKind(w.repair(), errs.Unavailable)
	w.wantMissing(w.file.ID, target)
	w.stores[source].fail(nil)
	w.must(w.repair())
	w.wantMissing(w.file.ID)
	w.wantOn(shard, target)
}

func TestFailingBucketKeepsTheCopies(t *testing.T) {
	w := newCold(t, toS3)
	w.objects.fail(errAway)
	w.wantKind(w.worker().CheckServers(w.ctx, testBucket), errs.Refused)
	w.must(w.convert())
	w.wantPending("no chunk server reaches")
	w.objects.fail(nil)
	w.must(w.collector.Pass(w.ctx)) // claims the bucket
	w.objects.fail(errDisk, "Put")
	w.must(w.convert())
	w.must(w.collect())
	w.wantPending("bad disk")
	w.objects.fail(nil)
	w.wantConverted()
	w.must(w.collect())
	w.wantStored(0, 1)
}

// newDiscarded returns a world whose only object belongs to a freed block.
func newDiscarded(t *testing.T) *cold {
	w := newCold(t, toS3)
	w.wantConverted()
	w.must(w.collect())
	w.free(w.file)
	return w
}

func TestDeniedDeletesDoNotPileUpTokens(t *testing.T) {
	w := newDiscarded(t)
	w.objects.fail(errs.E("", errs.Unavailable, "access denied", nil), "Delete")
	for range 5 {
		w.must(w.collect())
	}
	if owner, tokens := w.collector.Owners()[testBucket], w.list(tokenDir); len(tokens) != 2 || !strings.Contains(owner.Failure, "denied") {
		t.Errorf("tokens %q, and the report says %+v", tokens, owner)
	}
	w.wantStored(0, 1)
	w.objects.fail(nil)
	w.must(w.collect())
	w.wantStored(0, 0)
	if owner, known := w.collector.Owners()[testBucket]; !known || owner != (meta.BucketOwner{}) {
		t.Errorf("afterwards: %+v", owner)
	}
}

func TestRestartedLeaderWaitsBeforeItDeletes(t *testing.T) {
	w := newDiscarded(t)
	w.passGrace()
	w.must(w.delete())
	w.passGrace()
	tokens := w.list(tokenDir)
	w.collector = NewObjectCollector(w.tierer)
	w.must(w.collector.Pass(w.ctx))
	w.wantStored(0, 1)
	if after := w.list(tokenDir); !slices.Equal(tokens, after) {
		t.Errorf("tokens %q became %q", tokens, after)
	}
	w.must(w.collect())
	w.wantStored(0, 0)
}

func TestUncommittedTokenIsNotUploaded(t *testing.T) {
	w := newDiscarded(t)
	tokens := w.list(tokenDir)
	w.group.before = refuse[*state.ClaimBucket](errDeposed)
	w.must(w.collect())
	w.wantStored(0, 1)
	if after := w.list(tokenDir); !slices.Equal(tokens, after) {
		t.Errorf("tokens %q became %q", tokens, after)
	}
}

func TestBucketOfAnotherClusterIsLeftAlone(t *testing.T) {
	w := newDiscarded(t)
	w.must(w.objects.Put(w.ctx, tokenDir+incarnation.New(w.clock.Now()).String()+"-OTHER", []byte("x")))
	w.file = w.write()
	w.must(w.collect())
	w.must(w.convert())
	w.wantPending("does not own")
	w.wantStored(3, 1)
	if owner := w.collector.Owners()[testBucket]; owner.Other == "" {
		t.Errorf("the report says %+v", owner)
	}
	w.must(w.collector.TakeOver(w.ctx, w.worker(), testBucket))
	w.must(w.collect())
	w.wantStored(3, 0)
}

func TestNewBucketIsClaimedOnlyIfItIsSeenEmpty(t *testing.T) {
	w := newCold(t, toShards)
	m := w.worker()
	w.must(m.CheckServers(w.ctx, testBucket))
	w.must(w.objects.Put(w.ctx, objectDir+unpublished.String(), []byte("of an earlier release")))
	w.objects.fail(errAway, "List")
	w.wantKind(w.collector.Acquire(w.ctx, m, testBucket), errs.Unavailable)
	w.objects.fail(nil)
	w.wantKind(w.collector.Acquire(w.ctx, m, testBucket), errs.Mismatch)
	if tokens := w.list(tokenDir); len(tokens) > 0 {
		t.Errorf("the bucket has the tokens %q", tokens)
	}
}

func TestOutageOfABucketLosesNoObject(t *testing.T) {
	w := newCold(t, toS3)
	w.wantConverted()
	w.must(w.collect())
	a := newObjectAuditor(w.Env)
	wantLost := func(audited bool, want ...chunk.BlockID) {
		t.Helper()
		if got := read(w.world, state.LostObjects).Blocks; !slices.Equal(got, want) || a.Audited() != audited {
			t.Fatalf("lost %v, audited %v; want %v, %v", got, a.Audited(), want, audited)
		}
	}
	a.suspect([]chunk.BlockID{w.file.ID})
	w.objects.fail(errAway)
	w.wantKind(a.Pass(w.ctx), errs.Unavailable)
	wantLost(false)

	w.objects.fail(nil)
	w.must(w.objects.Delete(w.ctx, objectDir, w.list(objectDir)))
	w.group.before = refuse[*state.SetLostObjects](errDeposed)
	w.wantKind(a.Pass(w.ctx), errs.NotLeader)
	wantLost(false)
	w.group.before = nil
	w.must(a.Pass(w.ctx))
	wantLost(true, w.file.ID)
}
