package meta

import (
	"strings"

	"agentdrive/internal/wire"
)

// MaxSortedPage bounds the entries of a SortedResult.
const MaxSortedPage = 1024

// ListSorted reads a page of a directory in the bytewise order of Order.Key. It grants and pins
// nothing, and ignores data that its own client still buffers. It needs ClusterV3.
// Result: *SortedResult.
type ListSorted struct {
	Dir   Ino
	From  string // the least key
	Limit uint32 // 0 means MaxSortedPage
	Xattr string // an extended attribute to return with each entry; optional
	// Retained lists the files with XattrRetain that were created in Dir, instead of its entries.
	// If From starts with a slash, it also lists those from the directories below Dir. Each page scans the drive's orphans.
	Retained bool
	Order    ListOrder // does not apply to Retained
}

// ListOrder is an order of the entries of a directory.
type ListOrder uint8

// All orders but ByPath need GateListOrders.
const (
	ByPath ListOrder = iota // see SortKey
	ByName
	DirsFirst // and then by name
)

// Key returns the text by which an entry is sorted.
func (o ListOrder) Key(name string, mode uint32) string {
	switch {
	case o == ByPath:
		return SortKey(name, mode)
	case o == ByName:
		return name
	case mode&ModeType == ModeDir:
		return "d" + name
	}
	return "f" + name
}

// Name returns the name in a result of Key.
func (o ListOrder) Name(key string) string {
	if o == DirsFirst {
		return key[1:]
	}
	return strings.TrimSuffix(key, "/")
}

// SortKey is an entry's name, followed by a slash for a directory. A walk in that order
// visits paths in their bytewise order.
func SortKey(name string, mode uint32) string {
	if mode&ModeType == ModeDir {
		return name + "/"
	}
	return name
}

// Kind implements Op.
func (*ListSorted) Kind() OpKind { return KindListSorted }

func (x *ListSorted) inodes() []Ino  { return []Ino{x.Dir} }
func (x *ListSorted) access() Access { return ReadsEntries }

func (x *ListSorted) minVersion() ClusterVersion {
	if x.Order != ByPath {
		return GateListOrders
	}
	return GateSortedLists
}

// Wire codes the fields in order.
func (x *ListSorted) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Dir)
	c.String(&x.From)
	c.U32(&x.Limit)
	c.String(&x.Xattr)
	c.Bool(&x.Retained)
	if has(c, GateListOrders) {
		wire.Uint(c, &x.Order)
	}
}

// SortedEntry is an entry of a SortedResult.
type SortedEntry struct {
	Name  string
	Attr  Attr
	Xattr []byte // empty if it has none
}

// SortedResult answers ListSorted. Large extended attributes may shorten the page.
type SortedResult struct {
	Entries []SortedEntry
	EOF     bool
}

// ResultKind implements Result.
func (*SortedResult) ResultKind() ResultKind { return ResultSorted }

// Wire codes the fields in order.
func (x *SortedResult) Wire(c *wire.Coder) {
	wire.List(c, &x.Entries, func(c *wire.Coder, e *SortedEntry) {
		c.String(&e.Name)
		e.Attr.Wire(c)
		c.Bytes(&e.Xattr)
	})
	c.Bool(&x.EOF)
}
