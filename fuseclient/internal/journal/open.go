package journal

import (
	"bytes"
	"cmp"
	"slices"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/blockbuf"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/metaserver/meta"
)

// Contents is what the previous client left in a journal.
type Contents struct {
	// Inherit lacks Root, Generation and Kernel. Its Ops are requests 1, 2, and so on.
	Inherit core.Inherit
	// OpRequests has the kernel's request for each of these, or nil.
	OpRequests []*Request
	// Answers are those whose replies may not have reached the kernel.
	Answers []Answer
}

// Answer is the recorded result of a request.
type Answer struct {
	Request *Request
	Result  meta.Result
}

type stored struct {
	*entry
	ref shmstore.Ref
}

// Open reads a store, which may be empty, and takes it over. Unless it is empty, the
// first Step must be that of the Inherit event. With a nil store the journal only releases buffers.
func Open(store *shmstore.Store, pool *blockbuf.Pool) (*Journal, *Contents, error) {
	j := &Journal{
		store: store, pool: pool, records: map[uint64]shmstore.Ref{}, unplaced: map[stream][]write{},
		ops: map[meta.OpID]shmstore.Ref{}, locks: map[meta.Ino]shmstore.Ref{}, dirs: map[meta.Ino]shmstore.Ref{},
	}
	if store == nil {
		return j, new(Contents), nil
	}
	if err := j.dissolveBuffers(); err != nil {
		return nil, nil, err
	}
	var all []stored
	err := store.Scan(func(ref shmstore.Ref, _ shmstore.Kind, data []byte) error {
		e, err := decode(bytes.Clone(data))
		all = append(all, stored{e, ref})
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	// Each placed follows the writes that it covers.
	slices.SortFunc(all, func(a, b stored) int {
		return cmp.Or(cmp.Compare(a.id, b.id), cmp.Compare(a.kind, b.kind), cmp.Compare(a.seq, b.seq), cmp.Compare(a.frame.ID, b.frame.ID))
	})
	c := new(Contents)
	uncovered := map[meta.Ino][]int{} // indexes of writes
	for _, e := range all {
		j.load(c, e.entry, e.ref, uncovered)
	}
	return j, c, nil
}

func (j *Journal) load(c *Contents, e *entry, ref shmstore.Ref, uncovered map[meta.Ino][]int) {
	in := &c.Inherit
	switch e.kind {
	case kindSession:
		in.Session, j.session, j.sessionRef = e.session, e.session, ref
	case kindDurable:
		in.Durable, j.durable, j.durableRef = e.seq, e.seq, ref
	case kindRecord:
		in.Log = append(in.Log, core.Recorded{Logged: core.Logged{Seq: e.seq, Record: e.record}, Inos: e.inos})
		j.obsolete = append(j.obsolete, ref)
	case kindWrite:
		s := stream{e.write.Ino, e.write.Aside}
		if !s.aside {
			uncovered[s.ino] = append(uncovered[s.ino], len(in.Writes))
		}
		in.Writes = append(in.Writes, core.InheritedWrite{BufferedWrite: e.write})
		j.lastWrite, j.unplaced[s] = e.id, append(j.unplaced[s], write{e.id, e.write.Number, ref, nil})
	case kindPlaced:
		for _, i := range uncovered[e.ino] {
			in.Writes[i].Placed, in.Writes[i].Seq = true, e.seq
		}
		delete(uncovered, e.ino)
		j.obsolete = append(j.obsolete, ref)
	case kindOp:
		var r *Request
		if e.unique != 0 {
			r = &Request{Unique: e.unique, Kind: e.frame.Op.Kind()}
		}
		c.OpRequests = append(c.OpRequests, r)
		in.Ops = append(in.Ops, core.InheritedOp{Request: core.ReqID(len(c.OpRequests)), Frame: &e.frame})
		j.ops[e.frame.ID] = ref
	case kindAnswer:
		c.Answers = append(c.Answers, Answer{&Request{e.unique, e.opKind, ref}, e.outcome.Result})
	case kindLocks:
		in.Locks, j.locks[e.ino] = append(in.Locks, e.locks...), ref
	case kindDir:
		in.Dirs, j.dirs[e.ino] = append(in.Dirs, e.ino), ref
	case kindFailures:
		in.Failures, j.failures = core.Failures{Count: int(e.count), Inos: e.inos}, ref
	}
}

// DropLocks gives up the inherited locks, whose holders have lost their connection.
func (j *Journal) DropLocks(c *Contents) {
	for _, ref := range j.locks {
		j.obsolete = append(j.obsolete, ref)
	}
	clear(j.locks)
	c.Inherit.Locks = nil
}
