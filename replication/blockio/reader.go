package blockio

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// Corrupt tells of a copy that fails its checksums.
type Corrupt struct {
	Block  chunk.BlockID
	Member chunk.ServerID
	Err    error
}

// ReaderConfig describes a Reader. Stores is required.
type ReaderConfig struct {
	Stores    Stores
	Distance  func(chunk.ServerID) int // less is nearer; nil: all the same
	OnCorrupt func(Corrupt)            // called by Get; must not block; may be nil
	HedgeMin  time.Duration            // least patience before another member is asked too; default 5 ms
	HedgeMax  time.Duration            // most, and for members not yet known; default 100 ms
	ProbeMin  time.Duration            // first pause before a failed or slow member comes first again; default 500 ms
	ProbeMax  time.Duration            // longest such pause; default 10 s
}

// ColdHedge is the patience for a block that may come from S3, where every hedged
// read is another paid request.
const ColdHedge = 2 * time.Second

// Reader reads blocks. Safe for concurrent use.
type Reader struct {
	cfg     ReaderConfig
	members *tracker
	hedges  hedgeBudget
}

// NewReader makes a reader.
func NewReader(cfg ReaderConfig) (*Reader, error) {
	setDefault(&cfg.HedgeMin, 5*time.Millisecond)
	setDefault(&cfg.HedgeMax, 100*time.Millisecond)
	setDefault(&cfg.ProbeMin, 500*time.Millisecond)
	setDefault(&cfg.ProbeMax, 10*time.Second)
	if cfg.Distance == nil {
		cfg.Distance = func(chunk.ServerID) int { return 0 }
	}
	if cfg.Stores == nil || cfg.HedgeMin < 0 || cfg.HedgeMax < cfg.HedgeMin || cfg.ProbeMin < 0 || cfg.ProbeMax < cfg.ProbeMin {
		return nil, errs.E("block.reader", errs.Invalid, "no stores, or impossible limits", nil)
	}
	return &Reader{cfg: cfg, members: newTracker(cfg.ProbeMin, cfg.ProbeMax)}, nil
}

type answer struct {
	member chunk.ServerID
	data   []byte // where it was to put the bytes
	err    error
	took   time.Duration
}

// get is one Read in flight; it belongs to its goroutine.
type get struct {
	r       *Reader
	ctx     context.Context
	g       chunk.Grant
	id      chunk.BlockID
	off     uint32
	dst     []byte
	writer  chunk.ServerID   // who writes into dst now; 0: nobody. Others have memory of their own
	waiting []chunk.ServerID // not yet asked, best first
	asked   []chunk.ServerID // asked in this order, no answer yet
	answers chan answer
	failed  []answer

	denied       bool // the budget has refused a hedge
	maybeDeleted bool // see ReadUnlessDeleted
}

// Read fills dst with the bytes at off of a block, from whichever of the members
// has them first; the stores verify checksums on disk and on the way. members
// are those of the epoch that wrote the block and of its successors.
//
// Each member is asked at most once. errs.NotExist only if every member said
// so; errs.Invalid (bad range) as soon as one says so; otherwise the block may
// come back: errs.Unavailable, or errs.Corrupt or errs.Refused if all members
// answered and that is the reason. errs.Canceled or errs.Timeout when ctx ends.
// After an error dst may hold anything.
func (r *Reader) Read(ctx context.Context, g chunk.Grant, members []chunk.ServerID, id chunk.BlockID, off uint32, dst []byte) error {
	return r.read(ctx, members, &get{g: g, id: id, off: off, dst: dst})
}

// ErrLikelyDeleted, of kind errs.NotExist, is the result of ReadUnlessDeleted when
// some members lack a block and the others have not delivered it.
var ErrLikelyDeleted error = errs.E("block.get", errs.NotExist, "the block is missing on the servers that answer", nil)

// ErrLimited, of kind errs.Unavailable, says that a read should be repeated soon: see chunk.Allowance.
var ErrLimited error = errs.E("block.get", errs.Unavailable, "the drive is at its bandwidth limit", nil)

// ReadUnlessDeleted is Read for a block that may have been deleted since the caller
// learned of it. It does not wait for members that are down when others lack the
// block. The caller then checks that it still needs the block, and calls Read.
func (r *Reader) ReadUnlessDeleted(ctx context.Context, g chunk.Grant, members []chunk.ServerID, id chunk.BlockID, off uint32, dst []byte) error {
	return r.read(ctx, members, &get{g: g, id: id, off: off, dst: dst, maybeDeleted: true})
}

// likelyDeleted reports whether half of the members lack the block, or any does
// and no other is left to answer.
func (u *get) likelyDeleted() bool {
	absent, left := 0, len(u.asked)+len(u.waiting)
	for _, a := range u.failed {
		if errs.Is(a.err, errs.NotExist) || errs.Is(a.err, errs.Refused) {
			absent++
		}
	}
	return absent > 0 && (left == 0 || 2*absent >= len(u.failed)+left)
}

func (r *Reader) read(ctx context.Context, members []chunk.ServerID, u *get) error {
	const op = "block.get"
	if len(members) == 0 {
		return errs.E(op, errs.Invalid, fmt.Sprintf("block %s has no members", u.id), nil)
	}
	r.hedges.noteRead(len(u.dst))
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	u.r, u.ctx, u.waiting, u.answers = r, inner, r.order(members, len(u.dst)), make(chan answer, len(members))
	// The first member is asked on the caller's goroutine, because waking another takes as long as a fast read.
	first, _, patience := u.next()
	hedged := make(chan error, 1)
	hedge := time.AfterFunc(patience, func() { hedged <- u.await(ctx, cancel, u.hedge()) })
	a := u.call(first, u.dst)
	hedging := !hedge.Stop()
	if !hedging && a.err == nil {
		return nil
	}
	u.answers <- a
	if hedging {
		return <-hedged
	}
	return u.await(ctx, cancel, never)
}

// await takes the answers, and asks further members when one fails or patience ends. cancel ends u.ctx.
func (u *get) await(ctx context.Context, cancel func(), patience time.Duration) error {
	defer func() {
		cancel() // those still asked stop
		u.settle()
	}()
	for {
		timer := time.NewTimer(patience)
		select {
		case a := <-u.answers:
			timer.Stop()
			inPlace := a.member == u.writer
			if inPlace {
				u.writer = 0
			}
			if a.err != nil && ctx.Err() != nil {
				return chunk.Ended("block.get", ctx)
			}
			if done, err := u.take(a); done {
				if err == nil && !inPlace {
					cancel()
					u.settle()
					copy(u.dst, a.data)
				}
				return err
			}
			if u.maybeDeleted && u.likelyDeleted() {
				return ErrLikelyDeleted
			}
			if len(u.asked) == 0 && len(u.waiting) == 0 {
				return u.verdict()
			}
			patience = u.ask()
		case <-timer.C:
			patience = u.hedge()
		case <-ctx.Done():
			timer.Stop()
			return chunk.Ended("block.get", ctx)
		}
	}
}

// settle waits until nobody writes into dst any more; u.ctx has ended.
func (u *get) settle() {
	for u.writer != 0 {
		if a := <-u.answers; a.member == u.writer {
			u.writer = 0
		}
	}
}

// Loads count in steps, so that reads which belong together go to one member.
const (
	// largeStep keeps the pieces of a block on one disk, and in one server's cache.
	largeStep = 8
	// smallStep lets small reads share a batch, as long as the member answers within quickAnswer. Beyond that its disk is the limit.
	smallStep   = 16
	smallRead   = 16 << 10
	quickAnswer = 4 * time.Millisecond
)

// order sorts members: usable ones first, then by proximity, then by load.
func (r *Reader) order(members []chunk.ServerID, size int) []chunk.ServerID {
	type rank struct {
		id       chunk.ServerID
		putOff   int
		distance int
		calls    int
	}
	ranks := make([]rank, len(members))
	for i, id := range members {
		putOff, calls, mean := r.members.load(id)
		if size > smallRead {
			calls /= largeStep
		} else if calls < smallStep && mean > 0 && mean < quickAnswer {
			calls = -calls
		}
		ranks[i] = rank{id: id, distance: r.cfg.Distance(id), calls: calls}
		if putOff {
			ranks[i].putOff = 1
		}
	}
	slices.SortStableFunc(ranks, func(a, b rank) int {
		return cmp.Or(cmp.Compare(a.putOff, b.putOff), cmp.Compare(a.distance, b.distance), cmp.Compare(a.calls, b.calls))
	})
	ids := make([]chunk.ServerID, len(ranks))
	for i, k := range ranks {
		ids[i] = k.id
	}
	return ids
}

// never is longer than any call: nobody is left to be asked.
const never = 365 * 24 * time.Hour

// ask asks the next member and returns how long to wait for it before asking
// another.
func (u *get) ask() time.Duration {
	if len(u.waiting) == 0 {
		return never
	}
	id, dst, patience := u.next()
	go func() { u.answers <- u.call(id, dst) }()
	return patience
}

// next counts the next member as asked. It returns the memory for its answer, and how long to wait for that.
func (u *get) next() (id chunk.ServerID, dst []byte, patience time.Duration) {
	id, dst = u.waiting[0], u.dst
	u.waiting = u.waiting[1:]
	u.asked = append(u.asked, id)
	u.r.members.start(id)
	if u.writer == 0 {
		u.writer = id
	} else {
		dst = make([]byte, len(dst))
	}
	patience, known := u.r.members.patience(id)
	switch {
	case len(u.waiting) == 0:
		return id, dst, never
	case !known:
		return id, dst, u.r.cfg.HedgeMax
	}
	return id, dst, min(max(patience, u.r.cfg.HedgeMin+time.Duration(len(dst))*patiencePerByte), u.r.cfg.HedgeMax)
}

func (u *get) call(id chunk.ServerID, dst []byte) answer {
	began := time.Now()
	a := answer{member: id, data: dst}
	s, err := u.r.cfg.Stores.Store(id)
	if err == nil {
		err = retryIfExpired("block.get", s.Read(u.ctx, u.g, u.id, u.off, dst))
	}
	a.err, a.took = err, time.Since(began)
	switch {
	case err == nil:
		u.r.members.answered(id, a.took)
		u.r.members.end(id, 0, well)
	case u.ctx.Err() != nil: // another one was faster, or the caller left
		u.r.members.end(id, 0, unknown)
	case isGone(err):
		u.r.members.end(id, 0, failed)
	default:
		u.r.members.end(id, 0, well)
	}
	return a
}

// isGone tells that the member, not the block, is the trouble.
func isGone(err error) bool {
	switch errs.KindOf(err) {
	case errs.NotExist, errs.Corrupt, errs.Invalid, errs.Refused, errs.Again:
		return false
	}
	return true
}

// take judges an answer; done ends the read.
func (u *get) take(a answer) (done bool, err error) {
	i := slices.Index(u.asked, a.member)
	if a.err == nil {
		for _, id := range u.asked[:i] { // asked earlier and still silent
			u.r.members.late(id)
		}
		return true, nil
	}
	u.asked = slices.Delete(u.asked, i, i+1)
	a.err = errs.E("block.get", errs.Other, fmt.Sprintf("chunk server %d", a.member), a.err)
	u.failed = append(u.failed, a)
	switch errs.KindOf(a.err) {
	case errs.Corrupt:
		if f := u.r.cfg.OnCorrupt; f != nil {
			f(Corrupt{Block: u.id, Member: a.member, Err: a.err})
		}
	case errs.Invalid:
		return true, a.err
	}
	return false, nil
}

// verdict is the error when all members failed.
func (u *get) verdict() error {
	kind := errs.NotExist
	var all []error
	for _, a := range u.failed {
		all = append(all, a.err)
		switch k := errs.KindOf(a.err); {
		case k == errs.Again:
			return ErrLimited
		case k == errs.NotExist || kind == errs.Unavailable:
		case k == errs.Corrupt || k == errs.Refused:
			kind = k
		default:
			kind = errs.Unavailable
		}
	}
	e := errs.E("block.get", kind, fmt.Sprintf("block %s: none of %d members has it", u.id, len(all)), errors.Join(all...))
	if kind == errs.Unavailable {
		return e.WithHint("check the chunk servers named in the message")
	}
	return e
}
