package core

import "agentdrive/metaserver/meta"

// A hundred forks of a project have the same small files. The first mount of a host that prefetches a
// file's map also gives the map to SharedFiles. The other mounts learn the file's id from their own
// listings, under their own leases, and read the file without a map.

// FileKey names the content of a file in SharedFiles. A mount's own writes change Version.
type FileKey struct {
	ID      meta.FileID
	Version uint64 // Attr.DataVersion
	Size    uint64
}

// SharedFiles holds the content of small files for the clients of a process. It may forget
// anything at any time, and must not block.
type SharedFiles interface {
	// Put copies the pieces of a whole file.
	Put(key FileKey, pieces []Piece)
	// Get returns the bytes [lo, hi) as data and holes, if they are all in memory.
	Get(key FileKey, lo, hi uint64) ([]Piece, bool)
}

func fileKey(id meta.FileID, a *meta.Attr) FileKey { return FileKey{id, a.DataVersion, a.Size} }

// sharedPieces returns a range of a leased file from SharedFiles.
func (rp *readPlanner) sharedPieces(n *node, lo, hi uint64) ([]Piece, bool) {
	if n.fileID == nil {
		return nil, false
	}
	if f, used := rp.c.wb.files.Get(n.ino); used && f.hasUnpublished() {
		return nil, false
	}
	return rp.c.cfg.SharedFiles.Get(fileKey(*n.fileID, &n.attr), lo, hi)
}

// isShared reports whether SharedFiles has as much of a leased file as a prefetch would bring.
func (rp *readPlanner) isShared(n *node) bool {
	_, ok := rp.sharedPieces(n, 0, min(n.attr.Size, meta.PrefetchBytes))
	return ok
}

// readShared answers a read of a leased file, if SharedFiles can.
func (rp *readPlanner) readShared(r *request, n *node, lo, hi uint64) bool {
	pieces, ok := rp.sharedPieces(n, lo, hi)
	if ok {
		rp.c.leases.touchNode(n)
		rp.c.prefetch.noteUse(n, listMaps)
		rp.c.answer(r, &FilePlan{Attr: n.attr, Off: lo, Pieces: pieces, Keep: rp.c.leases.mayKeepPages(n)}, nil)
	}
	return ok
}

// cacheFileIDs records the ids in a page of the reply to o.
func (rp *readPlanner) cacheFileIDs(o *op, page *meta.TreePage) {
	for i := range page.FileIDs {
		a := &page.Page.Entries[i].Attr
		if n := rp.c.leases.nodeOf(a.Ino); rp.isListedAsCached(o, n, a) && n.grantedBy == o.id {
			n.fileID = &page.FileIDs[i]
		}
	}
}

// shareMaps gives SharedFiles the complete maps of a page. They need no lease, because the leader has
// read each map together with its id.
func (rp *readPlanner) shareMaps(page *meta.TreePage) {
	maps := page.Maps // in the order of the entries
	for i, id := range page.FileIDs {
		if len(maps) == 0 || maps[0].Attr.Ino != page.Page.Entries[i].Attr.Ino {
			continue
		}
		m := &maps[0]
		maps = maps[1:]
		if m.Attr.Size > min(m.Covered, uint64(rp.c.cfg.BlockSize)) {
			continue
		}
		if pieces, err := serverPieces(m, 0, m.Attr.Size); err == nil { // a read reports a corrupt map
			rp.c.cfg.SharedFiles.Put(fileKey(id, &m.Attr), pieces)
		}
	}
}
