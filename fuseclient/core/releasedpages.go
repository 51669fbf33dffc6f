package core

import (
	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

// A mount that releases the lease of a closed file leaves the file's pages in the kernel, and no recall follows. The
// kernel would drop them only for another size or mtime, which `cp -p` can both keep. So the next open purges
// the pages, unless a new lease shows that the file has not changed.

// releasedPages has the files whose pages may have outlived a lease, until they are opened or the kernel forgets them.
type releasedPages = btree.Map[meta.Ino, contentVersion]

// contentVersion identifies a file's content. The zero value is unknown.
type contentVersion struct {
	data  uint64
	ctime int64 // after a rollback, a file can reach a DataVersion again
}

func (n *node) contentVersion() contentVersion {
	if n == nil || !n.attrValid {
		return contentVersion{}
	}
	return contentVersion{n.attr.DataVersion, n.attr.Ctime}
}

// noteRelease is called before a lease ends without a recall.
func (lt *leases) noteRelease(n *node) {
	if p, _ := lt.c.pins.table.Get(n.ino); !p.opened || lt.c.isSnapshot() {
		return
	}
	if _, ok := lt.releasedPages.Get(n.ino); !ok { // the pages are those of the first release
		lt.releasedPages.Set(n.ino, n.contentVersion())
	}
}

// onOpen purges the pages that a released lease has left, and notes that the kernel may get new pages.
func (lt *leases) onOpen(ino meta.Ino) {
	if p, _ := lt.c.pins.table.Get(ino); p.kernel > 0 && !p.opened {
		p.opened = true
		lt.c.pins.table.Set(ino, p)
	}
	was, ok := lt.releasedPages.Delete(ino)
	if ok && (was == contentVersion{} || was != lt.nodeOf(ino).contentVersion()) {
		lt.c.inval.purgeUnleased([]Inval{{Ino: ino}})
	}
}
