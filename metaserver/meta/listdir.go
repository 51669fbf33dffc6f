package meta

import "agentdrive/internal/wire"

// ListDir is ReadDir with attributes, for a client that fills its cache in bulk.
// It needs ClusterV2. Result: *ListResult.
type ListDir struct {
	Dir    Ino
	Cookie uint64
	Limit  uint32
	Maps   bool // add the extent maps of regular files
	Write  bool // grant write leases on what no other session holds; otherwise read leases
	// Speculative listings never recall a lease or wait for another session. Their
	// result is only valid for the inodes that the reply grants.
	Speculative bool
}

// Kind implements Op.
func (*ListDir) Kind() OpKind { return KindListDir }

func (x *ListDir) inodes() []Ino              { return []Ino{x.Dir} }
func (x *ListDir) access() Access             { return ReadsEntries }
func (x *ListDir) minVersion() ClusterVersion { return GatePrefetch }

// Wire codes the fields in order.
func (x *ListDir) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Dir)
	c.U64(&x.Cookie)
	c.U32(&x.Limit)
	c.Bool(&x.Maps)
	c.Bool(&x.Write)
	c.Bool(&x.Speculative)
}

// ReadDir returns the plain listing of the same page.
func (x *ListDir) ReadDir() *ReadDir {
	return &ReadDir{Dir: x.Dir, Cookie: x.Cookie, Limit: x.Limit, Plus: true}
}

// LookupFile is Lookup with the extent map of a small file, which saves its reader a round trip.
// It needs ClusterV4. Result: *ListResult with one entry.
type LookupFile struct{ Lookup }

// Kind implements Op.
func (*LookupFile) Kind() OpKind { return KindLookupFile }

func (x *LookupFile) minVersion() ClusterVersion { return GateLookupFile }

// ListResult answers ListDir. Every entry of the page is pinned.
type ListResult struct {
	Page DirResult
	Maps []MapResult // each from offset 0; files that are empty or very large have none
}

// ResultKind implements Result.
func (*ListResult) ResultKind() ResultKind { return ResultList }

// Wire codes the fields in order.
func (x *ListResult) Wire(c *wire.Coder) {
	x.Page.Wire(c)
	wire.List(c, &x.Maps, func(c *wire.Coder, m *MapResult) { m.Wire(c) })
}
