package tree

import "agentdrive/metaserver/meta"

// maxCachedNames bounds each of the two maps of a NameCache.
const maxCachedNames = 1 << 12

// NameCache saves a PathFinder the scans for the names of inodes. A name is used only if the
// store confirms it, so no result depends on what the cache holds. A nil cache holds nothing.
type NameCache struct{ recent, older map[cachedInode]string }

type cachedInode struct {
	layer meta.LayerID
	ino   meta.Ino
}

func (c *NameCache) add(n cachedInode, name string) {
	if c == nil {
		return
	}
	if c.recent == nil || len(c.recent) >= maxCachedNames {
		c.recent, c.older = map[cachedInode]string{}, c.recent
	}
	c.recent[n] = name
}

// nameIn is s.Name, but tries the cached name first.
func (c *NameCache) nameIn(s *version, n *inode) (string, error) {
	if c == nil || !n.IsDir() && n.Nlink > 1 {
		return s.Name(n)
	}
	id := cachedInode{s.Layer, n.Ino}
	name, known := c.recent[id]
	if !known {
		name, known = c.older[id]
	}
	if known && nameHint(name) == n.NameHint { // else a search might give up before it
		e, _, err := s.entry(s.v, n.Parent, name)
		if e.Ino == n.Ino || err != nil {
			c.add(id, name)
			return name, err
		}
	}
	name, err := s.Name(n)
	c.add(id, name)
	return name, err
}
