package server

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
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	convertBatch = 128
	convertBytes = 32 << 20
	// convertTimeout is below freeGrace, so that the pieces of a failed conversion
	// are not written after their deletion.
	convertTimeout = 20 * time.Second
	// parallelPieces bounds the conversions, or rebuilds of shards, in flight.
	parallelPieces = 4
	maxTierRetry   = 30 * time.Second
)

// tierer converts the old blocks of one group to shards or S3 objects, as their
// drives' policies ask. The way back to copies is the rebalancer's.
type tierer struct {
	m         *maintainer
	owner     *bucketOwner
	published atomic.Pointer[tierReport]

	term   uint64
	drives map[meta.LayerID]state.TieredDrive
	use    map[meta.LayerID]meta.TierUse

	// The blocks are counted again from notBefore (monotonic time), if the state is
	// past index or the wall clock past ripe.
	notBefore, ripe int64
	index           uint64
	retry           time.Duration // pause after a pass that converted nothing

	servers     map[chunk.ServerID]chunk.Status // that answer
	bucketUsers map[string][]chunk.ServerID     // those of them that reach a bucket
	after       chunk.BlockID                   // where converting continues
	ownerErrs   map[string]error                // why a bucket must not be written
}

func newTierer(s *Server, h *host) *tierer {
	return &tierer{m: newMaintainer(s, h), owner: &bucketOwner{h: h}}
}

type tierReport struct {
	term uint64
	use  map[meta.LayerID]meta.TierUse
}

func (t *tierer) publish() { t.published.Store(&tierReport{t.term, maps.Clone(t.use)}) }

// report returns the counts of the current leader term.
func (t *tierer) report() map[meta.LayerID]meta.TierUse {
	if term, ok := t.m.h.group.IsLeading(); ok {
		if p := t.published.Load(); p != nil && p.term == term {
			return p.use
		}
	}
	return nil
}

// describe adds the policies and counts to a list of drives.
func (t *tierer) describe(v kv.View, list []meta.DriveUse) error {
	drives, err := state.TieredDrives(v)
	byID, report := map[meta.DriveID]*meta.TierUse{}, t.report()
	for layer, d := range drives {
		use := report[layer]
		use.Counted, use.Policy = use.Counted && use.Policy == d.Policy, d.Policy
		byID[d.ID] = &use
	}
	for i := range list {
		list[i].Tiers = byID[list[i].ID]
	}
	return err
}

func (t *tierer) pass(ctx context.Context) error {
	if term, _ := t.m.h.group.IsLeading(); term != t.term {
		t.term, t.use, t.index, t.notBefore = term, nil, 0, 0
	}
	v, err := t.m.h.group.View()
	if err != nil {
		return err
	}
	index := v.Applied().Index
	drives, err := state.TieredDrives(v)
	pending, pendingErr := tree.PendingConversions(v)
	v.Release()
	if err = errors.Join(err, pendingErr); err == nil && len(pending.List) > 0 {
		_, err = t.m.h.submit(ctx, &state.ConvertBlocks{}) // abandoned by an earlier pass or leader
	}
	if err != nil {
		return err
	}
	if !maps.EqualFunc(drives, t.drives, func(a, b state.TieredDrive) bool { return a.Policy == b.Policy }) {
		t.notBefore, t.retry = 0, 0
	}
	t.drives, t.servers, t.bucketUsers = drives, nil, map[string][]chunk.ServerID{}
	t.ownerErrs = map[string]error{}
	clock := t.m.s.cfg.Clock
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
// target forms. No view is open during the call.
func (m *maintainer) scanTiered(ctx context.Context, drives map[meta.LayerID]state.TieredDrive, after chunk.BlockID, fn func([]candidate) error) error {
	for read := scanPage; read == scanPage && len(drives) > 0 && ctx.Err() == nil; {
		var page []candidate
		read = 0
		now := m.s.cfg.Clock.Now()
		err := m.withView(func(v kv.View) error {
			return tree.ScanBlocks(v, after, func(id chunk.BlockID, rec tree.BlockRec) bool {
				if d, ok := drives[rec.Layer]; ok && rec.State == tree.BlockLive {
					page = append(page, candidate{id, rec, targetForm(d.Policy, &rec, now)})
				}
				after, read = id, read+1
				return read < scanPage
			})
		})
		if err == nil {
			err = fn(page)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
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
func (t *tierer) count(ctx context.Context) (due bool, err error) {
	counts, now := map[meta.LayerID]meta.TierUse{}, t.m.s.cfg.Clock.Now()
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
					t.m.h.oldestEpochWritten.Store(0) // makes the rebalancer count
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

func (t *tierer) countAndConvert(ctx context.Context) error {
	clock := t.m.s.cfg.Clock
	start := clock.Mono()
	due, err := t.count(ctx)
	rest := countShare * (clock.Mono() - start)
	t.notBefore = clock.Mono() + rest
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
			if took := clock.Mono() - start; err == nil && done > 0 && took > 0 {
				err = t.m.s.pause(ctx, time.Duration(took)) // half of the time is the applications'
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
		t.retry = 0
	} else {
		t.retry = min(max(2*t.retry, rebalanceRetry), maxTierRetry)
		t.notBefore = max(t.notBefore, clock.Mono()+int64(t.retry))
	}
	return err
}

// findServers refreshes the map and probes the chunk servers, once in a pass.
func (t *tierer) findServers(ctx context.Context) error {
	if t.servers != nil {
		return nil
	}
	err := t.m.refreshMap(ctx, false)
	if err == nil {
		t.servers = t.m.probe(ctx)
	}
	return err
}

// usersOf lists the servers that answer, and reach the bucket if there is one.
func (t *tierer) usersOf(ctx context.Context, bucket string) []chunk.ServerID {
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

// checkOwner keeps blocks out of another cluster's bucket, where they would count as
// leaked. It asks once in a pass.
func (t *tierer) checkOwner(ctx context.Context, bucket string) error {
	err, known := t.ownerErrs[bucket]
	if !known && bucket != "" {
		err = t.owner.check(ctx, &relays{m: t.m, servers: t.servers}, bucket, false)
		t.ownerErrs[bucket] = err
	}
	return err
}

func (t *tierer) block(layer meta.LayerID, why string) {
	use := t.use[layer]
	use.Blocked = why
	t.use[layer] = use
}

// plan chooses a block's layout and the server that converts it, or says why not.
func (t *tierer) plan(ctx context.Context, c candidate) (plan tree.Conversion, worker chunk.ServerID, blocked string) {
	view := &t.m.view
	plan = tree.Conversion{
		ID: c.id, From: c.rec.Epoch, Epoch: view.Epoch(), Layout: chunk.Layout{
			Tag: rand.Uint32N(1 << 24), Scheme: c.to.Scheme, Bucket: c.to.Bucket,
		},
	}
	workers := t.usersOf(ctx, c.to.Bucket)
	if len(workers) == 0 && c.to.Bucket != "" {
		return plan, 0, "no chunk server reaches " + c.to.Bucket
	}
	if err := t.checkOwner(ctx, c.to.Bucket); err != nil {
		return plan, 0, err.Error()
	}
	if c.rec.Cold == nil {
		plan.Copies = view.Members(c.rec.PG, c.rec.Epoch)
		workers = slices.DeleteFunc(without(plan.Copies, c.rec.Missing), func(id chunk.ServerID) bool { return !slices.Contains(workers, id) })
	} else if plan.Layout.Tag == c.rec.Cold.Tag {
		plan.Layout.Tag ^= 1
	}
	if len(workers) == 0 || c.rec.Epoch > view.Epoch() {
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
func (t *tierer) convert(ctx context.Context, batch []candidate) (int, error) {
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
	if _, err := t.m.h.submit(ctx, &state.ConvertBlocks{Next: plans}); err != nil {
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
					*layout, err = c.Convert(ctx, t.m.grant(chunk.RightRead|chunk.RightWrite), t.m.view.ColdBlock(t.m.h.id, j.id, j.rec.Len, *layout))
					return err
				})
			}
			return j.err
		})
	}
	if err := g.Wait(); err != nil {
		t.m.s.cfg.Log.Warn("cannot convert some cold blocks; will retry", "group", t.m.h.id, "err", err)
		t.servers, t.bucketUsers = t.m.probe(ctx), map[string][]chunk.ServerID{}
	}
	op := &state.ConvertBlocks{}
	for i, j := range jobs {
		if j.err != nil {
			t.block(j.rec.Layer, fmt.Sprintf("chunkserver %d: %v", j.worker, j.err))
			continue
		}
		op.Done.List = append(op.Done.List, results[i])
		use, length := t.use[j.rec.Layer], uint64(j.rec.Len)
		from := bytesIn(&use, meta.FormOf(j.rec.Cold))
		*from, use.Pending = *from-min(*from, length), use.Pending-min(use.Pending, length)
		*bytesIn(&use, j.to) += length
		t.use[j.rec.Layer] = use
	}
	if _, err := t.m.h.submit(ctx, op); err != nil {
		return 0, err
	}
	t.publish()
	t.m.h.noteEpochs([]meta.NewBlock{{Epoch: t.m.view.Epoch()}})
	if len(op.Done.List) == 0 {
		return 0, errRecount
	}
	return len(op.Done.List), t.m.refreshMap(ctx, false)
}

// bucketsInUse lists the buckets that hold blocks or are to receive some.
func (t *tierer) bucketsInUse() (buckets []string, err error) {
	drives, err := t.m.tieredDrives()
	counts := t.report()
	for layer, d := range drives {
		buckets = append(buckets, counts[layer].Buckets...)
		if d.Policy.Bucket != "" {
			buckets = append(buckets, d.Policy.Bucket)
		}
	}
	return buckets, err
}
