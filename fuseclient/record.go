package fuseclient

import (
	"log/slog"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/ring"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// ringBytes holds the log at its bound (16 MiB of records in the core) with the
// results beside it. Memory is used as far as the log ever was long.
const ringBytes = 64 << 20

// recorder keeps operations and their results in memory that outlives the
// process: local ones before their replies reach the kernel, those of the
// servers before they are sent. All methods are called under the runner's lock.
// A nil recorder keeps nothing.
type recorder struct {
	ring    *ring.Ring
	log     *slog.Logger
	pending []core.Logged // of this step, without an answer so far
	op, res []byte        // buffers
	failed  bool          // told once
}

// newRecorder makes the ring. Without one the mount works, but its log dies with
// its process: that is said, and no reason to refuse.
func newRecorder(log *slog.Logger) *recorder {
	r, err := ring.Create(ringBytes)
	if err != nil {
		log.Warn("the log of this mount will not outlive its process", "err", err)
		return nil
	}
	return &recorder{ring: r, log: log}
}

// logged takes an operation; what was pending before has no answer of its own.
func (k *recorder) logged(ef core.Logged) {
	if k != nil {
		k.pending = append(k.pending, ef)
	}
}

// sent records a change that is about to leave for the servers, as the frame
// that carries it. One that is sent again is there already.
func (k *recorder) sent(f *meta.OpFrame, frame []byte, call *kernel.Call) {
	if k != nil && !k.ring.Has(ring.Sync, uint64(f.ID)) {
		k.append(ring.Record{Kind: ring.Sync, Unique: call.Unique(), Seq: uint64(f.ID), Op: frame})
	}
}

// answered records what is pending. The answer belongs to the last operation:
// those before it, such as data that it depends on, are part of the same
// request and have no result. The answer to a change that was sent (id is not
// 0) is kept until the kernel has it.
func (k *recorder) answered(call *kernel.Call, id meta.OpID, a *core.Answer) {
	if k == nil {
		return
	}
	for i, ef := range k.pending {
		if last := i == len(k.pending)-1; last {
			k.local(ef, call.Unique(), a)
		} else {
			k.local(ef, 0, nil)
		}
	}
	k.pending = k.pending[:0]
	if id == 0 || call.Unique() == 0 {
		return // nobody asks for it again
	}
	k.res = appendOutcome(k.res[:0], a)
	if k.append(ring.Record{Kind: ring.Answer, Unique: call.Unique(), Seq: uint64(id), Result: k.res}) {
		r := k.ring
		call.WhenWritten(func() { r.Done(ring.Answer, uint64(id)) })
	}
}

// stepped records what no answer followed in a step.
func (k *recorder) stepped() {
	if k == nil {
		return
	}
	for _, ef := range k.pending {
		k.local(ef, 0, nil)
	}
	clear(k.pending)
	k.pending = k.pending[:0]
}

func (k *recorder) local(ef core.Logged, unique uint64, a *core.Answer) {
	k.op = wire.Marshal(k.op[:0], meta.FrameVersion, &ef.Record)
	k.res = k.res[:0]
	if a != nil {
		k.res = appendOutcome(k.res, a)
	}
	k.ring.Done(ring.Local, ef.Seq) // a rollback replaces records
	k.append(ring.Record{Kind: ring.Local, Unique: unique, Seq: ef.Seq, Op: k.op, Result: k.res})
}

func (k *recorder) append(rec ring.Record) bool {
	err := k.ring.Append(rec)
	if err != nil && !k.failed {
		k.failed = true
		k.log.Error("an operation could not be kept for a later daemon of this mount", "seq", rec.Seq, "err", err)
	}
	return err == nil
}

// appendOutcome encodes an answer if it is one of the servers' vocabulary.
func appendOutcome(dst []byte, a *core.Answer) []byte {
	var o meta.Outcome
	if a.Err != nil {
		o = meta.Failed(a.Err)
	} else if res, ok := a.Result.(meta.Result); ok {
		o.Result = res
	} else {
		return dst
	}
	return wire.Marshal(dst, meta.FrameVersion, &o)
}

// gone gives records of the log back.
func (k *recorder) gone(seq uint64) {
	if k != nil {
		k.ring.DoneUpTo(seq)
	}
}

// settled gives the record of a change back that was sent.
func (k *recorder) settled(id meta.OpID) {
	if k != nil {
		k.ring.Done(ring.Sync, uint64(id))
	}
}

// close gives the memory back.
func (k *recorder) close() error {
	if k == nil {
		return nil
	}
	if err := k.ring.Close(); err != nil {
		return errs.E("mount.close", errs.Other, "log ring", err)
	}
	return nil
}
