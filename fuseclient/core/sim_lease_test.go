package core

import (
	"bytes"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

// remoteChange is a change of a file by another mount.
type remoteChange struct {
	file  *simFile
	off   int
	data  []byte
	after []byte // content, once executed

	stream uint64 // on which the recall was sent
}

// stepRemoteChange advances a change by another mount, or starts one.
func (w *world) stepRemoteChange() {
	x := w.remote
	if x == nil {
		f := w.files[w.rng.Intn(len(w.files))]
		if w.faultsOff || f.ino == 0 || f.locked || f.unknown || w.session == 0 || w.rng.Intn(3) > 0 || w.srv.inodes[f.ino] == nil {
			return
		}
		f.locked = true
		data := make([]byte, 1+w.rng.Intn(8000))
		w.rng.Read(data)
		w.remote = &remoteChange{file: f, off: w.rng.Intn(30 << 10), data: data}
		w.recall()
		return
	}
	ses := w.srv.sessions[w.srv.lastSes]
	if !ses.ended && !w.srv.recallFinished() {
		if w.session != 0 && ses.claimed && !w.srv.acked && w.stream != x.stream {
			w.recall() // the recall on the old stream is void
		}
		return
	}
	f := x.file
	n := w.srv.inodes[f.ino]
	w.remote, w.srv.recall = nil, nil
	w.srv.lease[f.ino] = meta.LeaseNone
	w.srv.changed[f.ino]++
	f.locked = false
	if n == nil || f.unknown || ses.ended {
		f.unknown = f.unknown || ses.ended
		return
	}
	if !bytes.Equal(n.data, f.data) {
		w.fatal("another mount finds %d bytes in %s, want %d, or other ones", len(n.data), f.name, len(f.data))
	}
	if f.kept {
		w.fatal("the kernel keeps pages of %s while another mount writes", f.name)
	}
	n.data = written(n.data, uint64(x.off), x.data)
	w.srv.touch(n)
	f.set(bytes.Clone(n.data))
}

func (w *world) recall() {
	w.remote.stream = w.stream
	w.toClient = append(w.toClient, w.srv.startRecall(w.remote.file.ino))
}

// writeBackPages simulates a kernel that finds dirty mapped pages during an
// invalidation.
func (w *world) writeBackPages(e Invalidate) {
	x := w.remote
	if x == nil || w.rng.Intn(3) > 0 {
		return
	}
	for _, it := range e.Items {
		n := w.c.leases.nodeOf(it.Ino)
		if it.Ino == x.file.ino && !it.Attr && !x.file.unknown && n != nil && n.lease == meta.LeaseWrite {
			data := make([]byte, 4096)
			w.rng.Read(data)
			w.lastReq++
			k := &call{id: w.lastReq, op: WriteFile{Ino: it.Ino, Off: uint64(w.rng.Intn(8)) << 12, Data: data, Writeback: true}, file: x.file}
			w.calls[k.id] = k
			w.pages = append(w.pages, k)
		}
	}
}

// completeInval completes an invalidation, after the dirty pages have been
// written back.
func (w *world) completeInval() {
	if len(w.pages) > 0 {
		k := w.pages[0]
		w.pages = w.pages[1:]
		hasCredit := w.c.credit.noQuota || w.c.credit.bytes >= 4096
		if n := w.c.leases.nodeOf(k.file.ino); n == nil || n.lease != meta.LeaseWrite || !hasCredit {
			delete(w.calls, k.id)
			return // dirtied without a lease or credit: visible only after msync
		}
		w.step(Request{ID: k.id, Op: k.op})
		if _, open := w.calls[k.id]; open && !k.file.unknown {
			w.fatal("dirty pages of %s wait during an invalidation", k.file.name)
		}
		k.file.locked = w.remote != nil
		return
	}
	if len(w.invals) == 0 {
		return
	}
	i := w.rng.Intn(len(w.invals))
	e := w.invals[i]
	w.invals = append(w.invals[:i:i], w.invals[i+1:]...)
	for _, it := range e.Items {
		for _, f := range w.files {
			if it.Ino == f.ino && !it.Attr && it.Off == 0 && it.Len == 0 {
				f.kept = false
			}
		}
	}
	w.step(Invalidated{Token: e.Token})
}

// blocks returns the blocks that can be read.
func (w *world) blocks() map[chunk.BlockID]fakeBlock { return w.srv.blocks }

// checkCachedAttrs compares the cached attributes with the server's, for files
// with nothing in flight.
func (w *world) checkCachedAttrs() {
	for _, f := range w.files {
		n, s := w.c.leases.nodeOf(f.ino), w.srv.inodes[f.ino]
		if n == nil || s == nil || !n.attrValid || !w.c.leases.canRead(n) || n.lastSeq > w.c.log.acked || n.mutating > 0 {
			continue
		}
		if r, ok := w.c.wb.files.Get(f.ino); ok && (r.dirty.bytes > 0 || len(r.parts) > 0) {
			continue
		}
		a, b := n.attr, s.attr
		if a.Size != b.Size || a.Mtime != b.Mtime || a.Ctime != b.Ctime || a.DataVersion != b.DataVersion {
			w.fatal("%s: the client caches %+v, the server has %+v", f.name, a, b)
		}
	}
}
