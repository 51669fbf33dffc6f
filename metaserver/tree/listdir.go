package tree

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// Limits on the extent maps of one ListDir.
const (
	listMapFile    = 64 << 20 // size of the largest file that gets a map
	listMapExtents = 64       // extents per map
	listMapBytes   = 1 << 20  // encoded size at which a page ends
	extentBytes    = 128      // estimate for an extent and its block
)

// listDir executes ListDir.
func (s Space) listDir(v kv.View, x *meta.ListDir, ids *fileIDs) (meta.Result, error) {
	page, err := s.readDir(v, x.ReadDir(), ids)
	if err != nil {
		return nil, err
	}
	res := &meta.ListResult{Page: *page.(*meta.DirResult)}
	if !x.Maps {
		return res, nil
	}
	entries, size := res.Page.Entries, 0
	for i := range entries {
		if size >= listMapBytes && entries[i].Cookie != entries[i-1].Cookie {
			res.Page.Entries, res.Page.EOF = entries[:i], false
			break
		}
		a := &entries[i].Attr
		if !a.IsRegular() || a.Size == 0 || a.Size > listMapFile {
			continue
		}
		found, err := s.readMap(v, &meta.ReadMap{Ino: a.Ino, Len: meta.MaxSize, Limit: listMapExtents})
		if err != nil {
			continue // reported to whoever reads the file, not to whoever lists its directory
		}
		m := found.(*meta.MapResult)
		size += mapBytes(m)
		res.Maps = append(res.Maps, *m)
	}
	return res, nil
}

// mapBytes estimates the encoded size of a map.
func mapBytes(m *meta.MapResult) (n int) {
	for i := range m.Extents {
		n += extentBytes + len(m.Extents[i].Inline)
	}
	return n
}

// lookupMapFile is the largest file whose map a LookupFile returns. Its client may not read it.
const lookupMapFile = 16 << 10

func (s Space) lookupFile(v kv.View, x *meta.LookupFile) (meta.Result, error) {
	found, err := s.lookup(v, &x.Lookup)
	if err != nil {
		return nil, err
	}
	a := found.(*meta.EntryResult).Attr
	res := &meta.ListResult{Page: meta.DirResult{Entries: []meta.DirEntry{{Name: x.Name, Cookie: meta.NameCookie(x.Name), Attr: a}}, Plus: true}}
	if a.IsRegular() && a.Size > 0 && a.Size <= lookupMapFile {
		if m, err := s.readMap(v, &meta.ReadMap{Ino: a.Ino, Len: meta.MaxSize, Limit: listMapExtents}); err == nil {
			res.Maps = []meta.MapResult{*m.(*meta.MapResult)}
		}
	}
	return res, nil
}
