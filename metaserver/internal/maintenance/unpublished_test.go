package maintenance

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// unlimited is a scheduler without rate limits.
type unlimited struct{ Tenants }

func (unlimited) Pauses() ([]chunk.Pause, bool)  { return nil, true }
func (unlimited) CountUploads([]chunk.Info, int) {}

// hoarding is a world whose session stores blocks without publishing them.
type hoarding struct {
	*world
	u      *Unpublished
	filled uint32
}

func newHoarding(t *testing.T, quota uint64) *hoarding {
	w := &hoarding{world: newWorld(t, 3)}
	w.Tenants = unlimited{}
	w.u = NewUnpublished(w.Env)
	w.submit(&state.SetQuota{Drive: 1, SetBytes: true, MaxBytes: quota})
	w.collect()
	return w
}

func (w *hoarding) collect() {
	for range 2 { // the second pass acts on the reports of the first
		w.must(w.u.Collect(w.ctx))
		w.u.collector.calls.Wait()
	}
}

func (w *hoarding) put(id chunk.BlockID, server chunk.ServerID) error {
	g := chunk.Grant{Cluster: testCluster, Owner: ownerOf(w.session), Rights: chunk.RightWrite | chunk.Metered}
	g.Sign(testKey)
	c, err := w.Chunks.Client(server)
	w.must(err)
	return c.Put(w.ctx, g, chunk.Block{ID: id, Owner: g.Owner, Data: []byte("x"), Sums: chunk.Sums([]byte("x"))})
}

// fill reports newer blocks, which take no memory.
func (w *hoarding) fill(bytes int) {
	w.clock.Advance(time.Second)
	for range bytes / chunk.MaxBlock {
		w.filled++
		w.u.add([]chunk.Info{{ID: chunk.BlockID{0xff, byte(w.filled), byte(w.filled >> 8)}, Owner: ownerOf(w.session), Len: chunk.MaxBlock}})
	}
	w.collect()
}

func (w *hoarding) reclaimAfter(d time.Duration) {
	w.clock.Advance(d)
	w.collect()
	w.must(w.u.Reclaim(w.ctx))
}

func TestAbandonedBlocksOfALiveSessionAreDeleted(t *testing.T) {
	w := newHoarding(t, 1<<20)
	abandoned, delayed, published := chunk.BlockID{0xa1}, chunk.BlockID{0xa2}, w.write(3)
	w.u.add([]chunk.Info{{ID: published.ID, Owner: ownerOf(w.session), Len: published.Len}})
	for _, id := range []chunk.BlockID{abandoned, delayed, published.ID} { // the last has another length
		w.must(w.put(id, 3))
	}
	w.Publications.Begin(w.session.ID, delayed)
	w.collect()
	w.fill(keptBytes - chunk.MaxBlock)
	w.reclaimAfter(time.Hour)
	w.wantOn(abandoned, 3) // a mount may have buffered that much

	w.stores[1].fail(errAway)
	w.stores[2].fail(errAway)
	w.fill(chunk.MaxBlock)
	w.reclaimAfter(0)
	w.stores[1].fail(nil)
	w.stores[2].fail(nil)
	w.reclaimAfter(keptTime / 2)
	w.wantOn(abandoned, 3) // its Write may have waited for another block

	w.reclaimAfter(keptTime)
	w.wantOn(abandoned)
	w.wantOn(delayed, 3)
	w.wantOn(published.ID, 1, 2)
}

func TestWriteThatMeetsADeletionFails(t *testing.T) {
	w := newHoarding(t, 1<<20)
	id := chunk.BlockID{0xa1}
	w.must(w.put(id, 1))
	w.collect()
	w.fill(keptBytes)
	w.group.before = func(op state.Internal) error {
		if _, ok := op.(*state.ForgetFreed); ok {
			w.Publications.Begin(w.session.ID, id) // the check still finds the copy
		}
		return nil
	}
	w.reclaimAfter(2 * keptTime)
	write := &meta.Write{Blocks: []meta.NewBlock{{ID: id}}}
	w.Publications.Propose(&state.Entry{Items: []state.Item{{Session: w.session.ID, Op: write}}})
	w.wantOn(id)
	if len(write.Blocks) > 0 {
		t.Error("the deleted block would be published")
	}
}

func TestTooManyUnpublishedBlocksPauseASession(t *testing.T) {
	w := newHoarding(t, 1<<20)
	w.fill(maxUnpublished)
	w.must(w.put(chunk.BlockID{1}, 1))
	w.collect()
	w.reclaimAfter(keptTime / 2)
	w.wantKind(w.put(chunk.BlockID{2}, 2), errs.Again)
	w.reclaimAfter(keptTime)
	w.collect()
	w.must(w.put(chunk.BlockID{2}, 2))
}

func TestUnpublishedBlocksStayWithoutAQuota(t *testing.T) {
	w := newHoarding(t, 0)
	w.must(w.put(chunk.BlockID{1}, 1))
	w.collect()
	w.fill(2 * maxUnpublished)
	w.must(w.put(chunk.BlockID{2}, 1))
	w.reclaimAfter(time.Hour)
	w.wantOn(chunk.BlockID{1}, 1)
}

func TestFreedBlockIsDeletedFromAllServers(t *testing.T) {
	w := newWorld(t, 4)
	f := w.write()
	w.store(ownerOf(w.session), f.ID, []byte("the content"), 1, 2, 3, 4)
	w.free(f)
	w.passGrace()
	d := NewDeleter(w.worker())
	garbage, err := d.Next()
	w.must(err)
	w.must(d.Delete(w.ctx, garbage))
	w.wantOn(f.ID)
}
