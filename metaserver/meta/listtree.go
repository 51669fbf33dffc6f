package meta

import "agentdrive/internal/wire"

// Limits of one ListTree.
const (
	MaxTreeDirs = 256  // directories that it names
	MaxTreeCost = 4096 // see EntryCost
)

// ListTree lists many directories at once, for a client that fills its cache ahead of its
// applications. The result is valid only for the inodes that the reply grants. It needs ClusterV5.
// Result: *TreeResult.
type ListTree struct {
	Dirs   []TreeDir // in the order in which they are listed
	Budget uint32    // no further page is listed once the entries cost this much
	Maps   bool      // add the extent maps of regular files
	Write  bool      // grant write leases where possible; otherwise read leases
	// Recall asks the leader to take the leases in the way from other sessions. It leaves out the
	// directories that those are using, except for the first.
	Recall bool
	// FileIDs adds the FileID of each entry. It needs ClusterV6.
	FileIDs bool
}

// FileID names one state of a regular file. It is the same in all forks and snapshots that have
// inherited that state, and never occurs outside their family. The zero value names no file.
type FileID [16]byte

// TreeDir is a directory that a ListTree lists.
type TreeDir struct {
	Ino     Ino
	Cookie  uint64
	Descend bool // also list the directories below it, breadth first
}

// PrefetchBytes is how much of the start of a file a client fetches with a prefetched extent map.
const PrefetchBytes = 256 << 10

// EntryCost returns what a listed entry costs: 1, and 1 more for each 16 KiB that a client would
// fetch with the entry's map.
func EntryCost(a *Attr, withMap bool) int {
	if withMap && a.IsRegular() {
		return 1 + int(min(a.Size, PrefetchBytes)>>14)
	}
	return 1
}

// Kind implements Op.
func (*ListTree) Kind() OpKind { return KindListTree }

func (x *ListTree) inodes() []Ino {
	inos := make([]Ino, len(x.Dirs))
	for i, d := range x.Dirs {
		inos[i] = d.Ino
	}
	return inos
}

func (x *ListTree) access() Access { return ReadsEntries }

func (x *ListTree) minVersion() ClusterVersion {
	if x.FileIDs {
		return GateFileIDs
	}
	return GateListTree
}

// Wire codes the fields in order.
func (x *ListTree) Wire(c *wire.Coder) {
	wire.List(c, &x.Dirs, func(c *wire.Coder, d *TreeDir) {
		wire.Uint(c, &d.Ino)
		c.U64(&d.Cookie)
		c.Bool(&d.Descend)
	})
	c.U32(&x.Budget)
	c.Bool(&x.Maps)
	c.Bool(&x.Write)
	c.Bool(&x.Recall)
	if has(c, GateNamedFields) {
		c.Bool(&x.FileIDs)
	}
	if c.Decoding() && c.Err() == nil && (len(x.Dirs) == 0 || len(x.Dirs) > MaxTreeDirs) {
		c.Fail("%d directories listed at once", len(x.Dirs))
	}
}

// TreeResult answers ListTree. Every entry of its pages is pinned. Only the last page may end
// before its directory does.
type TreeResult struct {
	Pages      []TreePage
	HasFileIDs bool
}

// TreePage is a page of one directory.
type TreePage struct {
	Dir    Ino
	Cookie uint64 // the page starts after it
	// Granted says that the client may cache the page's names. A grant of Dir is not enough, because
	// it may be for the directory's entry in another page.
	Granted bool
	ListResult
	Links   []LinkTarget // of the symbolic links in the page
	FileIDs []FileID     // one for each entry, if the result has them
}

// LinkTarget is the target of a symbolic link.
type LinkTarget struct {
	Ino    Ino
	Target []byte
}

// ResultKind implements Result.
func (*TreeResult) ResultKind() ResultKind { return ResultTree }

// Wire codes HasFileIDs and the pages.
func (x *TreeResult) Wire(c *wire.Coder) {
	if has(c, GateNamedFields) {
		c.Bool(&x.HasFileIDs)
	}
	wire.List(c, &x.Pages, func(c *wire.Coder, p *TreePage) {
		wire.Uint(c, &p.Dir)
		c.U64(&p.Cookie)
		c.Bool(&p.Granted)
		p.ListResult.Wire(c)
		wire.List(c, &p.Links, func(c *wire.Coder, l *LinkTarget) {
			wire.Uint(c, &l.Ino)
			c.Bytes(&l.Target)
		})
		if !x.HasFileIDs {
			return
		}
		wire.List(c, &p.FileIDs, func(c *wire.Coder, id *FileID) { c.Fixed(id[:]) })
		if c.Decoding() && c.Err() == nil && len(p.FileIDs) != len(p.Page.Entries) {
			c.Fail("%d file ids for %d entries", len(p.FileIDs), len(p.Page.Entries))
		}
	})
}
