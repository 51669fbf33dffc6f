package tree

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// family implements planner.Family. It opens each version once.
type family struct {
	store  *layers.ReadAhead // of the whole group
	opened map[layers.Point]*version
	reads  *planReads // nil unless the plan is kept for a later view
}

func newFamily(v kv.View) *family {
	return &family{store: layers.NewReadAhead(v), opened: map[layers.Point]*version{}}
}

func (f *family) version(at layers.Point) *version {
	if f.opened[at] == nil {
		f.opened[at] = f.open(Space{Layer: at.Layer, Pin: at.Pin})
	}
	return f.opened[at]
}

func (f *family) open(s Space) *version {
	opened := s.open(f.store)
	opened.listings = map[meta.Ino]*listing{}
	return opened
}

func (f *family) Open(at layers.Point) planner.Version {
	if f.reads.covers(at) {
		return notedVersion{f.version(at), f.reads}
	}
	return f.version(at)
}

func (f *family) EachChange(old, new layers.Point, fn func(ino meta.Ino, name string) error) error {
	if old != new && (f.reads.covers(old) || f.reads.covers(new)) {
		f.reads.everything = true
	}
	for _, prefix := range []byte{prefixEntry, prefixInode, prefixXattr} {
		err := layers.Changes(layered(f.version(old).v), layered(f.version(new).v), prefix, func(k []byte) error {
			if prefix == prefixEntry {
				return fn(meta.Ino(keyInt(k, 1)), entryName(k))
			}
			return fn(meta.Ino(keyInt(k, 1)), "")
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// version is a Space together with its view of the store. It implements planner.Version, which describes its methods.
type version struct {
	Space
	v        kv.View
	listings map[meta.Ino]*listing // nil if the view may change
}

func (s Space) open(v kv.View) *version { return &version{Space: s, v: s.view(v)} }

func (s Space) point() layers.Point { return layers.Point{Layer: s.Layer, Pin: s.Pin} }

func (s *version) Inode(ino meta.Ino) (*record.Inode, error) { return s.inode(s.v, ino) }

func (s *version) LargeXattrs(n *record.Inode) (map[string]string, error) {
	values, prefix := map[string]string{}, s.xattrKey(n.Ino, "")
	if n.XattrKeys == 0 {
		return values, nil
	}
	return values, scanRecords(s.v, prefix, kv.PrefixEnd(prefix), func(k []byte, rec *xattrRec) bool {
		values[string(k[len(prefix):])] = string(rec.Value)
		return true
	})
}

func (s *version) Parents(n *record.Inode) (links planner.Links, _ error) {
	if n.Parent != 0 {
		return planner.Links{{Dir: n.Parent, Names: 1}}, nil
	}
	prefix := key(prefixParent, uint64(s.Layer), uint64(n.Ino))
	err := scanRecords(s.v, prefix, kv.PrefixEnd(prefix), func(k []byte, c *count) bool {
		links = append(links, planner.Link{Dir: meta.Ino(keyInt(k, 2)), Names: c.N})
		return true
	})
	return links, err
}

func (s *version) HintedName(n *record.Inode) (string, error) { return s.hintedName(s.v, n) }

func (s *version) Name(n *record.Inode) (string, error) {
	if name, err := s.hintedName(s.v, n); name != "" || err != nil {
		return name, err
	}
	return s.searchName(s.v, n.Parent, n.Ino)
}

func (s *version) DirPath(dir meta.Ino) (string, error) { return s.directoryPath(s.v, dir) }

func (s *version) ReadMap(op *meta.ReadMap) (*meta.MapResult, error) {
	res, err := s.readMap(s.v, op)
	m, _ := res.(*meta.MapResult)
	return m, err
}
