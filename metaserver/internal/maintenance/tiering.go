package maintenance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/crypt"
	"agentdrive/internal/kv"
	"agentdrive/internal/pace"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	convertBatch = 128
	convertBytes = 32 << 20
	// convertTimeout is below the default FreeGrace, so that the pieces of a failed conversion
	// are not written after their deletion.
	convertTimeout = 20 * time.Second
	// parallelPieces bounds the conversions, or rebuilds of shards, in flight.
	parallelPieces = 4
	maxTierRetry   = 30 * time.Second
)

// Tierer converts the old blocks of one group to shards or S3 objects, as their
// drives' policies ask. The way back to copies is the rebalancer's.
type Tierer struct {
	m         *Worker
	owner     *bucketOwner
	published atomic.Pointer[tierReport]

	term   uint64
	drives map[meta.LayerID]state.TieredDrive
	use    map[meta.LayerID]meta.TierUse

	// The blocks are counted again from notBefore (monotonic time), if the state is
	// past index or the wall clock past ripe.
	notBefore, ripe int64
	index           uint64
	idlePasses      int // in a row that converted nothing

	servers     map[chunk.ServerID]chunk.Status // that answer
	bucketUsers map[string][]chunk.ServerID     // those of them that reach a bucket
	after       chunk.BlockID                   // where converting continues
	ownerErrs   map[string]error                // why a bucket must not be written
}

// NewTierer returns a Tierer that has not counted yet.
func NewTierer(env *Env) *Tierer {
	return &Tierer{m: NewWorker(env), owner: &bucketOwner{group: env.Group}}
}

type tierReport struct {
	term uint64
	use  map[meta.LayerID]meta.TierUse
}

func (t *Tierer) publish() { t.published.Store(&tierReport{t.term, maps.Clone(t.use)}) }

// Report returns the counts of the current leader term.
func (t *Tierer) Report() map[meta.LayerID]meta.TierUse {
	if term, ok := t.m.Group.IsLeading(); ok {
		if p := t.published.Load(); p != nil && p.term == term {
			return p.use
		}
	}
	return nil
}

// Buckets returns the buckets that had blocks, or were in a policy, at the last count.
func (t *Tierer) Buckets() []string {
	found := map[string]bool{}
	for _, use := range t.Report() {
		found[use.Policy.Bucket] = true
		for _, bucket := range use.Buckets {
			found[bucket] = true
		}
	}
	delete(found, "")
	return slices.Sorted(maps.Keys(found))
}

// Describe adds the policies and counts to a list of drives.
func (t *Tierer) Describe(v kv.View, list []meta.DriveUse) error {
	drives, err := state.TieredDrives(v)
	byID, report := map[meta.DriveID]*meta.TierUse{}, t.Report()
	for layer, d := range drives {
		use := report[layer]
		use.Counted, use.Policy = use.Counted && use.Policy == d.Policy, drives[d.Layer].Policy
		if other := byID[d.ID]; other != nil { // it keeps blocks of a deleted relative
			use = addUse(use, other)
		}
		byID[d.ID] = &use
	}
	for i := range list {
		list[i].Tiers = byID[list[i].ID]
	}
	return err
}

func addUse(sum meta.TierUse, more *meta.TierUse) meta.TierUse {
	sum.Replicated += more.Replicated
	sum.Erasure += more.Erasure
	sum.S3 += more.S3
	sum.Pending += more.Pending
	sum.Counted, sum.Blocked = sum.Counted && more.Counted, max(sum.Blocked, more.Blocked)
	sum.Buckets = slices.Compact(slices.Sorted(slices.Values(slices.Concat(sum.Buckets, more.Buckets))))
	return sum
}

// Recount makes the next pass start over even if nothing has changed.
func (t *Tierer) Recount() { t.notBefore, t.index, t.after = 0, 0, chunk.BlockID{} }

// Pass counts and converts blocks if the state has changed or some have become old enough.
func (t *Tierer) Pass(ctx context.Context) error {
	if term, _ := t.m.Group.IsLeading(); term != t.term {
		t.term, t.use, t.index, t.notBefore = term, nil, 0, 0
	}
	var index uint64
	var drives map[meta.LayerID]state.TieredDrive
	var pending tree.Conversions
	err := t.m.Group.View(func(v kv.View, applied uint64) (err error) {
		index = applied
		if drives, err = state.TieredDrives(v); err == nil {
			pending, err = tree.PendingConversions(v)
		}
		return err
	})
	if err == nil && len(pending.List) > 0 {
		err = t.m.Group.Submit(ctx, &state.ConvertBlocks{}) // abandoned by an earlier pass or leader
	}
	if err != nil {
		return err
	}
	if !maps.EqualFunc(drives, t.drives, func(a, b state.TieredDrive) bool { return a.Policy == b.Policy }) {
		t.notBefore, t.idlePasses = 0, 0
	}
	t.drives, t.servers, t.bucketUsers = drives, nil, map[string][]chunk.ServerID{}
	t.ownerErrs = map[string]error{}
	clock := t.m.Clock
	if clock.Mono() >= t.notBefore && (index != t.index || clock.Now().UnixNano() >= t.ripe) {
		if err = t.countAndConvert(ctx); err == nil {
			t.index = index
		}
	}
	return err
}

// candidate is a block that is not in its target form.
type candidate struct {
	id  chunk.BlockID
	rec tree.BlockRec
	to  meta.Form
}

// scanTiered calls fn for each page of the live blocks of some drives, with their
// target forms. It leaves out the blocks in users' buckets. No view is open during the call.
func (m *Worker) scanTiered(ctx context.Context, drives map[meta.LayerID]state.TieredDrive, after chunk.BlockID, fn func([]candidate) error) error {
	if len(drives) == 0 {
		return ctx.Err()
	}
	return m.walkBlocks(ctx, after, scanPage, func(blocks []tree.LiveBlock) error {
		var page []candidate
		now := m.Clock.Now()
		for _, b := range blocks {
			if d, ok := drives[b.Rec.Layer]; ok && b.Rec.Source() == nil {
				page = append(page, candidate{b.ID, b.Rec, targetForm(d.Policy, &b.Rec, now)})
			}
		}
		return fn(page)
	})
}

func targetForm(p meta.TierPolicy, rec *tree.BlockRec, now time.Time) meta.Form {
	return p.Target(meta.FormOf(rec.Cold), now.Sub(time.Unix(rec.Born, 0)))
}

// bytesIn returns the counter of a form.
func bytesIn(use *meta.TierUse, form meta.Form) *uint64 {
	switch {
	case form.Bucket != "":
		if !slices.Contains(use.Buckets, form.Bucket) {
			use.Buckets = append(slices.Clone(use.Buckets), form.Bucket)
		}
		return &use.S3
	case form.Scheme.Valid():
		return &use.Erasure
	}
	return &use.Replicated
}

// count sums up the drives' blocks, and reports whether any are to be converted.
func (t *Tierer) count(ctx context.Context) (due bool, err error) {
	counts, now := map[meta.LayerID]meta.TierUse{}, t.m.Clock.Now()
	for layer, d := range t.drives {
		counts[layer] = meta.TierUse{Policy: d.Policy, Counted: true}
	}
	ripe := int64(math.MaxInt64)
	err = t.m.scanTiered(ctx, t.drives, chunk.BlockID{}, func(page []candidate) error {
		for _, c := range page {
			use, form := counts[c.rec.Layer], meta.FormOf(c.rec.Cold)
			*bytesIn(&use, form) += uint64(c.rec.Len)
			if c.to != form {
				use.Pending, ripe = use.Pending+uint64(c.rec.Len), 0
				use.Blocked = t.use[c.rec.Layer].Blocked
				if c.to == (meta.Form{}) {
					t.m.Epochs.Note(0) // makes the rebalancer count
				} else {
					due = true
				}
			}
			for _, age := range []time.Duration{use.Policy.ErasureAge(), use.Policy.BucketAge()} {
				if at := time.Unix(c.rec.Born, 0).Add(min(age, 10*365*24*time.Hour)); at.After(now) {
					ripe = min(ripe, at.UnixNano())
				}
			}
			counts[c.rec.Layer] = use
		}
		return nil
	})
	if err == nil {
		t.use, t.ripe = counts, ripe
		t.publish()
	}
	return due, err
}

func (t *Tierer) countAndConvert(ctx context.Context) error {
	clock := t.m.Clock
	start := clock.Mono()
	due, err := t.count(ctx)
	took := clock.Mono() - start
	rest := pace.ScanRest * took
	t.notBefore = clock.Mono() + rest
	if err == nil {
		err = pace.Background.Spend(ctx, time.Duration(took), nil)
	}
	if err != nil || !due {
		return err
	}
	if err := t.findServers(ctx); err != nil {
		return err
	}
	for layer, use := range t.use {
		use.Blocked = ""
		t.use[layer] = use
	}
	defer t.publish()
	deadline, converted := clock.Mono()+max(rest, int64(rebalanceSlice)), 0
	err = t.m.scanTiered(ctx, t.drives, t.after, func(page []candidate) error {
		page = slices.DeleteFunc(page, func(c candidate) bool { return c.to == meta.FormOf(c.rec.Cold) || c.to == meta.Form{} })
		for len(page) > 0 {
			n, size := 0, 0
			for ; n < len(page) && n < convertBatch && size < convertBytes; n++ {
				size += int(page[n].rec.Len)
			}
			start := clock.Mono()
			done, err := t.convert(ctx, page[:n])
			t.after, page, converted = page[n-1].id, page[n:], converted+done
			if err == nil && done > 0 {
				err = pace.Background.Spend(ctx, time.Duration(clock.Mono()-start), nil)
			}
			if err != nil {
				return err
			} else if clock.Mono() > deadline {
				return errRecount
			}
		}
		return nil
	})
	if errors.Is(err, errRecount) {
		err = nil
	} else {
		t.after = chunk.BlockID{}
	}
	if converted > 0 {
		t.idlePasses = 0
	} else {
		delay := retry.Backoff{Min: rebalanceRetry, Max: maxTierRetry}.Delay(t.idlePasses)
		t.idlePasses++
		t.notBefore = max(t.notBefore, clock.Mono()+int64(delay))
	}
	return err
}

// findServers refreshes the map and probes the chunk servers, once in a pass.
func (t *Tierer) findServers(ctx context.Context) error {
	if t.servers != nil {
		return nil
	}
	err := t.m.RefreshMap(ctx, false)
	if err == nil {
		t.servers = t.m.Probe(ctx)
	}
	return err
}

// usersOf lists the servers that answer, and reach the bucket if there is one.
func (t *Tierer) usersOf(ctx context.Context, bucket string) []chunk.ServerID {
	users, known := t.bucketUsers[bucket]
	if !known {
		servers := slices.Collect(maps.Keys(t.servers))
		for i, err := range t.m.checkBucket(ctx, servers, bucket) {
			if err == nil {
				users = append(users, servers[i])
			}
		}
		t.bucketUsers[bucket] = users
	}
	return users
}

// checkWritable keeps blocks out of another cluster's bucket, where they would count as
// leaked, and out of any while some server could not read them. It asks once in a pass.
func (t *Tierer) checkWritable(ctx context.Context, bucket string) error {
	err, known := t.ownerErrs[bucket]
	if !known && bucket != "" {
		err = t.owner.check(ctx, &relays{m: t.m, servers: t.servers}, bucket, false)
		if err == nil {
			err = t.m.checkEncryption(ctx, t.usersOf(ctx, bucket))
		}
		t.ownerErrs[bucket] = err
	}
	return err
}

func (t *Tierer) block(layer meta.LayerID, why string) {
	use := t.use[layer]
	use.Blocked = why
	t.use[layer] = use
}

// plan chooses a block's layout and the server that converts it, or says why not.
func (t *Tierer) plan(ctx context.Context, c candidate) (plan tree.Conversion, worker chunk.ServerID, blocked string) {
	view := &t.m.Map
	plan = tree.Conversion{
		ID: c.id, From: c.rec.Epoch, Epoch: view.Epoch(), Layout: chunk.Layout{
			Tag: rand.Uint32N(1 << 24), Scheme: c.to.Scheme, Bucket: c.to.Bucket,
		},
	}
	workers := t.usersOf(ctx, c.to.Bucket)
	if len(workers) == 0 && c.to.Bucket != "" {
		return plan, 0, "no chunk server reaches " + c.to.Bucket
	}
	if err := t.checkWritable(ctx, c.to.Bucket); err != nil {
		return plan, 0, err.Error()
	}
	if plan.Layout.InS3() {
		plan.Layout.Encryption = &chunk.Encryption{Key: crypt.NewKey()}
	}
	if c.rec.Cold == nil {
		plan.Copies = view.Members(c.rec.PG, c.rec.Epoch)
		workers = slices.DeleteFunc(without(plan.Copies, c.rec.Missing), func(id chunk.ServerID) bool { return !slices.Contains(workers, id) })
	} else if plan.Layout.Tag == c.rec.Cold.Tag {
		plan.Layout.Tag ^= 1
	}
	if len(workers) == 0 || c.rec.Epoch > view.Epoch() || view.Pruned(c.rec.Epoch) {
		return plan, 0, "some blocks have no readable copy"
	}
	if scheme := c.to.Scheme; scheme.Valid() {
		if plan.Layout.Servers = view.ShardServers(c.rec.PG, scheme); len(plan.Layout.Servers) < scheme.Shards() {
			return plan, 0, tooFewServers(scheme, len(plan.Layout.Servers))
		}
	}
	for _, id := range plan.Layout.Servers {
		if status, up := t.servers[id]; !up {
			return plan, 0, fmt.Sprintf("chunkserver %d does not answer", id)
		} else if status.ReadOnly {
			return plan, 0, fmt.Sprintf("chunkserver %d is out of space", id)
		}
	}
	return plan, workers[rand.IntN(len(workers))], ""
}

// convert records its intent, has the pieces written, and commits the blocks for
// which that worked. It returns their number, and errRecount if all attempts failed.
func (t *Tierer) convert(ctx context.Context, batch []candidate) (int, error) {
	type job struct {
		candidate
		worker chunk.ServerID
		err    error
	}
	var jobs []job
	var plans tree.Conversions
	for _, c := range batch {
		if plan, worker, blocked := t.plan(ctx, c); blocked != "" {
			t.block(c.rec.Layer, blocked)
		} else {
			jobs, plans.List = append(jobs, job{candidate: c, worker: worker}), append(plans.List, plan)
		}
	}
	if len(jobs) == 0 {
		return 0, nil
	}
	if err := t.m.Group.Submit(ctx, &state.ConvertBlocks{Next: plans}); err != nil {
		return 0, err
	}
	results := slices.Clone(plans.List)
	var g errgroup.Group
	g.SetLimit(parallelPieces)
	starting, cancel := context.WithTimeout(ctx, rebalanceSlice)
	defer cancel()
	for i := range jobs {
		g.Go(func() error {
			j, layout := &jobs[i], &results[i].Layout
			if j.err = starting.Err(); j.err == nil {
				j.err = t.m.call(ctx, j.worker, convertTimeout, func(ctx context.Context, c *chunkclient.Client) (err error) {
					*layout, err = c.Convert(ctx, t.m.Grant(chunk.RightRead|chunk.RightWrite), t.m.Map.ColdBlock(t.m.ID, j.id, j.rec.Len, *layout))
					return err
				})
			}
			return j.err
		})
	}
	if err := g.Wait(); err != nil {
		t.m.Log.Warn("cannot convert some cold blocks; will retry", "group", t.m.ID, "err", err)
		t.servers, t.bucketUsers = t.m.Probe(ctx), map[string][]chunk.ServerID{}
	}
	op := &state.ConvertBlocks{}
	for i, j := range jobs {
		if j.err != nil {
			t.block(j.rec.Layer, fmt.Sprintf("chunkserver %d: %v", j.worker, j.err))
		} else {
			op.Done.List = append(op.Done.List, results[i])
		}
	}
	if err := t.m.Group.Submit(ctx, op); err != nil {
		return 0, err
	}
	for _, j := range slices.DeleteFunc(jobs, func(j job) bool { return j.err != nil }) {
		use, length := t.use[j.rec.Layer], uint64(j.rec.Len)
		from := bytesIn(&use, meta.FormOf(j.rec.Cold))
		*from, use.Pending = *from-min(*from, length), use.Pending-min(use.Pending, length)
		*bytesIn(&use, j.to) += length
		t.use[j.rec.Layer] = use
	}
	t.publish()
	t.m.Epochs.Note(t.m.Map.Epoch())
	if len(op.Done.List) == 0 {
		return 0, errRecount
	}
	return len(op.Done.List), t.m.RefreshMap(ctx, false)
}

// bucketsInUse lists the buckets that hold blocks or are to receive some.
func (t *Tierer) bucketsInUse() (buckets []string, err error) {
	drives, err := t.m.TieredDrives()
	counts := t.Report()
	for layer, d := range drives {
		buckets = append(buckets, counts[layer].Buckets...)
		if d.Policy.Bucket != "" {
			buckets = append(buckets, d.Policy.Bucket)
		}
	}
	return buckets, err
}
