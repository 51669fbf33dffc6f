package maintenance

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const (
	// keptBytes of a session's newest unpublished blocks stay. That is more than a mount buffers,
	// so the older ones were abandoned.
	keptBytes = 1 << 30
	// maxUnpublished pauses a session's uploads.
	maxUnpublished = 4 << 30
	// minWeight is what the smallest block counts as, which bounds their number.
	minWeight = 64 << 10
	// keptTime passes before a block is deleted, and after writes may have waited for chunk servers.
	keptTime = time.Minute
)

// Unpublished follows the blocks that untrusted sessions store, until they are published. On a
// drive with a quota it deletes the old ones, and pauses a session that has too many.
type Unpublished struct {
	collector broadcaster
	reclaimer *Worker
	outageAt  int64 // monotonic time at which writes may last have waited; owned by Reclaim

	mu       sync.Mutex // guards the fields below
	term     uint64
	sessions map[chunk.Owner]*uploads
}

// uploads are the unpublished blocks of a session.
type uploads struct {
	blocks map[upload]uploadTimes
	weight uint64
	quota  bool // its drive was found to have one, since weight exceeded keptBytes
}

type upload struct {
	id     chunk.BlockID
	length uint32
}

func (b upload) weight() uint64 { return uint64(max(b.length, minWeight)) }

// uploadTimes are monotonic. The pause between lookups grows with the age.
type uploadTimes struct{ reported, lookup int64 }

func (s *uploads) remove(b upload) {
	if _, ok := s.blocks[b]; ok {
		delete(s.blocks, b)
		s.weight -= b.weight()
	}
}

// NewUnpublished returns an Unpublished that knows no blocks.
func NewUnpublished(env *Env) *Unpublished {
	return &Unpublished{collector: broadcaster{m: NewWorker(env)}, reclaimer: NewWorker(env), sessions: map[chunk.Owner]*uploads{}}
}

func (u *Unpublished) run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { u.reclaimer.runWhileLeading(ctx, "deleting abandoned blocks", nil, u.Reclaim) })
	u.collector.m.runWhileLeading(ctx, "metering uploads", nil, u.Collect)
	u.collector.calls.Wait()
	wg.Wait()
}

// Collect tells the chunk servers who is paused, and asks them for new blocks.
func (u *Unpublished) Collect(ctx context.Context) error {
	m := u.collector.m
	pauses, inUse := m.Tenants.Pauses()
	full, err := u.settle()
	if !inUse {
		return err
	}
	if err := m.RefreshMap(ctx, false); err != nil {
		return err
	}
	pauses = append(pauses, full...)
	grant, copies := m.Grant(chunk.RightRead), m.Map.Copies
	u.collector.broadcast(ctx, func(ctx context.Context, c *chunkclient.Client) error {
		blocks, err := c.Uploads(ctx, grant, pauses)
		m.Tenants.CountUploads(blocks, copies)
		u.add(blocks)
		return err
	})
	return err
}

func (u *Unpublished) add(blocks []chunk.Info) {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := u.reclaimer.Clock.Mono()
	for _, info := range blocks {
		s, b := u.sessions[info.Owner], upload{info.ID, info.Len}
		if s == nil {
			s = &uploads{blocks: map[upload]uploadTimes{}}
			u.sessions[info.Owner] = s
		}
		s.remove(b)
		s.blocks[b], s.weight = uploadTimes{now, now}, s.weight+b.weight()
	}
}

// settle forgets published blocks and ended sessions, and returns the sessions that have too many blocks.
func (u *Unpublished) settle() (full []chunk.Pause, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	m := u.collector.m
	if term, _ := m.Group.IsLeading(); term != u.term {
		u.term = term
		clear(u.sessions) // another leader may have published and deleted them
	}
	err = m.Read(func(v kv.View) error {
		for owner, s := range u.sessions {
			_, err := state.FindSession(v, meta.SessionID(owner.Session))
			if err == nil {
				err = s.settle(v, meta.DriveID(owner.Drive), m.Clock.Mono())
			}
			switch {
			case errs.Is(err, errs.Expired) || len(s.blocks) == 0:
				delete(u.sessions, owner)
			case err != nil:
				return err
			case s.weight > maxUnpublished:
				full = append(full, chunk.Pause{Drive: owner.Drive, First: owner.Session, Last: owner.Session})
			}
		}
		return nil
	})
	return full, err
}

func (s *uploads) settle(v kv.View, drive meta.DriveID, now int64) (err error) {
	for b, times := range s.blocks {
		if now < times.lookup {
			continue
		}
		if published, err := isPublished(v, b.id, b.length); err != nil {
			return err
		} else if published {
			s.remove(b)
		} else {
			s.blocks[b] = uploadTimes{times.reported, now + (now-times.reported)/2}
		}
	}
	if s.quota = s.quota && s.weight > keptBytes; !s.quota && s.weight > keptBytes {
		if s.quota, err = hasQuota(v, drive); err == nil && !s.quota {
			clear(s.blocks) // the session could use the space by publishing them
		}
	}
	return err
}

func hasQuota(v kv.View, drive meta.DriveID) (bool, error) {
	d, err := state.LoadDrive(v, drive)
	if err != nil || d.MaxBytes > 0 {
		return err == nil, err
	}
	quotas, err := d.Space().DirQuotas(v)
	return len(quotas) > 0, err
}

// abandoned returns the blocks beyond each session's keptBytes that were reported before a time.
func (u *Unpublished) abandoned(before int64) (old map[chunk.Owner][]upload, candidates bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	old = map[chunk.Owner][]upload{}
	for owner, s := range u.sessions {
		if !s.quota {
			continue
		}
		candidates = true
		left := s.weight
		byAge := func(a, b upload) int { return cmp.Compare(s.blocks[a].reported, s.blocks[b].reported) }
		for _, b := range slices.SortedFunc(maps.Keys(s.blocks), byAge) {
			if left -= b.weight(); left < keptBytes || s.blocks[b].reported >= before {
				break
			}
			old[owner] = append(old[owner], b)
		}
	}
	return old, candidates
}

// Reclaim deletes abandoned blocks.
func (u *Unpublished) Reclaim(ctx context.Context) error {
	m := u.reclaimer
	before := m.Clock.Mono() - int64(keptTime)
	old, candidates := u.abandoned(before)
	if !candidates {
		return nil
	}
	if err := m.BeginPass(ctx, false); err != nil {
		return err
	}
	if m.writesMayWait(ctx) { // and with them the publication of blocks that are stored
		u.outageAt = m.Clock.Mono()
	}
	if u.outageAt != 0 && u.outageAt >= before {
		return nil
	}
	var all []error
	for owner, blocks := range old {
		all = append(all, u.reclaim(ctx, owner, blocks))
	}
	return errors.Join(all...)
}

// writesMayWait reports whether so many chunk servers are down that a placement group may lack its quorum.
func (m *Worker) writesMayWait(ctx context.Context) bool {
	answers, spare := m.Probe(ctx), m.Map.Copies-max(m.Map.Quorum, m.Map.MinCopies)
	for _, s := range m.Map.ChunkServers {
		if _, up := answers[s.ID]; !up && m.Map.StateOf(meta.ChunkRef(s.ID)) == meta.ServerActive {
			spare--
		}
	}
	return spare < 0
}

// reclaim deletes those blocks of a live session that no Write waits to publish.
func (u *Unpublished) reclaim(ctx context.Context, owner chunk.Owner, blocks []upload) error {
	m, session, doomed := u.reclaimer, meta.SessionID(owner.Session), map[chunk.BlockID]bool{}
	for _, b := range blocks {
		if m.Publications.beginDeletion(session, b.id) {
			doomed[b.id] = true
			defer m.Publications.End(session, b.id)
		}
	}
	if len(doomed) == 0 {
		return nil
	}
	// An entry without effect: the Writes that were proposed before it are applied afterwards.
	if err := m.Group.Submit(ctx, &state.ForgetFreed{}); err != nil {
		return err
	}
	m.Log.Info("deleting blocks that a session has not published", "group", m.ID, "session", owner.Session, "blocks", len(doomed))
	var all []error
	for _, s := range m.Map.ChunkServers {
		all = append(all, m.askToDelete(ctx, s.ID, func(ctx context.Context, c *chunkclient.Client) error {
			return m.sweepAt(ctx, owner, c, func(id chunk.BlockID) bool { return doomed[id] })
		}))
	}
	// What a server that is away keeps is swept with the session.
	if err := ignoring(errors.Join(all...), func(err error) bool { return errs.Is(err, errs.Unavailable) }); err != nil {
		return err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, b := range blocks {
		if s := u.sessions[owner]; s != nil && doomed[b.id] {
			s.remove(b)
		}
	}
	return nil
}
