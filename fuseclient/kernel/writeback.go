//go:build linux

package kernel

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/twins"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// writeback stores the dirty pages of a mapping. It changes only the bytes that differ from the pages' twins.
//
// Writing each run of such bytes by itself is always right, but would cut an array of numbers into tiny extents. So the
// runs are merged into the file's current pages, which are written on condition that the file has not changed meanwhile.
type writeback struct {
	fs       *fileSystem
	h        *fuse.InHeader
	call     *Call
	op       core.WriteFile
	twins    []*twins.Twin
	appended []span // within op.Data; see lowAppends

	compared bool
	stores   []span // within op.Data, once they have been compared
}

// writeMapped serves a WRITE of mapped pages. Nobody waits for its result, so an error is a loss.
func (f *fileSystem) writeMapped(h *fuse.InHeader, op core.WriteFile) error {
	c, pages := f.conn, pageSpan(op.Off, uint64(len(op.Data)))
	c.nodes.update(h.NodeId, func(n *node) { n.mapping = mappingWritable })
	w := writeback{fs: f, h: h, call: c.call(h.Unique), op: op, twins: c.twins.Get(op.Ino, pages), appended: c.lowAppends.within(op)}
	err := w.run()
	if err != nil {
		c.sequencer.dropAfterReply(w.call, op.Ino, pages)
		_, _, _ = do[*meta.EmptyResult](f, h, core.LostPages{Ino: op.Ino, Err: err}) // it fails only after the mount's end
		return err
	}
	c.twinCopy(op.Ino, op.Off, op.Data)
	return nil
}

func (w *writeback) run() error {
	if len(w.appended) == 0 && !slices.ContainsFunc(w.twins, func(t *twins.Twin) bool { return t != nil }) {
		return w.write(w.op)
	}
	// An attempt costs about as much for each page as writing one run would. So under
	// contention, the attempts end when they have cost as much as all runs.
	for spent, oneByOne := 0, false; ; spent += len(w.twins) {
		plan, merged, err := w.merge(spent > 0 || len(w.appended) > 0)
		switch {
		case err != nil || len(merged) == 0:
			return err
		case spent > 0 && (oneByOne || spent >= len(w.stores)):
			return w.writeStores(uint64(len(merged)))
		}
		op := w.op
		op.Data, op.Base = merged, &plan.Attr
		err = w.write(op)
		if oneByOne = errs.Is(err, errs.Unsupported); !oneByOne && !errs.Is(err, errs.Exist) {
			return err
		}
	}
}

func (w *writeback) write(op core.WriteFile) error {
	_, _, err := do[*meta.AttrResult](w.fs, w.h, op)
	return err
}

// merge returns the file's current pages with the mapping's stores. It omits stores beyond the end
// of the file, which another mount may have truncated. It finds the stores only if it must, or if compare is set.
func (w *writeback) merge(compare bool) (*core.FilePlan, []byte, error) {
	read := core.ReadFile{Ino: w.op.Ino, Off: w.op.Off, Len: uint32(len(w.twins) * pageSize), Direct: true, BeforeWrite: true}
	for attempt := 1; ; attempt++ {
		plan, _, err := do[*core.FilePlan](w.fs, w.h, read)
		if err != nil {
			return nil, nil, err
		}
		w.fs.conn.sequencer.markUnanswered(w.call) // invalidations must not wait for blocks
		size := 0
		for _, p := range plan.Pieces {
			size += int(p.Len)
		}
		if !compare && twins.AreCurrent(w.twins, plan.Pieces) {
			return plan, w.op.Data[:min(size, len(w.op.Data))], nil
		}
		current := make([]byte, size)
		if _, err = w.fs.backend.ReadData(w.call, plan, current); err == nil {
			err = w.applyStores(current)
			return plan, current[:min(size, len(w.op.Data))], err
		}
		read.Fresh = true
		if attempt == planAttempts || !isOfOldPlan(err) {
			return nil, nil, errs.E("kernel.writeback", errs.IO, "", err)
		}
	}
}

func (w *writeback) applyStores(current []byte) (err error) {
	if !w.compared {
		w.stores, err = twins.Stores(w.op.Data, current, w.twins, func(pieces []core.Piece, page []byte) error {
			return w.fs.readTwin(w.call, pieces, page)
		})
		if err != nil {
			return errs.E("kernel.writeback", errs.IO, "cannot tell the stores to a mapping from other changes of its page", err)
		}
		w.omitAppended()
		w.compared = true
	}
	for _, s := range w.stores {
		if s.Off < uint64(len(current)) {
			copy(current[s.Off:], w.op.Data[s.Off:s.End])
		}
	}
	return nil
}

func (w *writeback) omitAppended() {
	if len(w.appended) == 0 {
		return
	}
	stores := unionOf(w.stores)
	for _, s := range w.appended {
		stores.Remove(s)
	}
	w.stores = stores.Within(allPages)
}

// writeStores writes the runs of stores within the first size bytes. Neighbours go together, so that
// another mount does not see half of a number.
func (w *writeback) writeStores(size uint64) error {
	w.fs.conn.sequencer.dropAfterReply(w.call, w.op.Ino, pageSpan(w.op.Off, size)) // no lease may cover them
	for runs := unionOf(w.stores).Within(span{End: size}); len(runs) > 0; {
		op, start, n := w.op, runs[0].Off, 1
		for n < min(len(runs), meta.MaxExtents) && runs[n].End-start <= meta.MaxInline {
			n++
		}
		op.Off, op.Data = op.Off+start, op.Data[start:runs[n-1].End]
		for i := 0; n > 1 && i < n; i++ {
			op.Only = append(op.Only, span{Off: runs[i].Off - start, End: runs[i].End - start})
		}
		if err := w.write(op); err != nil {
			return err
		}
		runs = runs[n:]
	}
	return nil
}
