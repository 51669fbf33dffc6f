package core

import (
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// absentNames lets a client answer some lookups in one contended directory. A program that works through a
// listing, such as a queue of tasks, finds ever more of its names gone, and one that polls asks for the same
// missing name. Such names are seldom created, so after the first miss the client asks for a lease on their absence.
type absentNames struct {
	c *Client

	dir     meta.Ino
	listing []meta.DirEntry // the directory's latest
	missed  string          // by the latest lookup, or ""
	names   []string        // are absent, under the directory's access lease

	// query is the FindAbsent in flight. There is only one, because the leader keeps the names of its last reply.
	query       *op
	queryIsVoid bool
}

// drop forgets what is known about a directory, before a name may be created in it.
func (a *absentNames) drop(dir meta.Ino) {
	if dir == a.dir {
		a.missed, a.names, a.queryIsVoid = "", nil, true
	}
}

// observe is called for the outcome of each read.
func (a *absentNames) observe(body meta.Op, res meta.Result, err error) {
	switch op := body.(type) {
	case *meta.ReadDir:
		if page, ok := res.(*meta.DirResult); ok && a.follow(op.Dir) {
			a.listing, a.missed = page.Entries[:min(len(page.Entries), meta.MaxAbsentNames)], ""
		}
	case *meta.Lookup:
		if errs.Is(err, errs.NotExist) && a.follow(op.Parent) {
			a.missed = op.Name
		}
	}
}

// follow turns to a directory, if that is contended.
func (a *absentNames) follow(dir meta.Ino) bool {
	if !a.c.cache.isContended(dir) {
		return false
	}
	if dir != a.dir {
		a.drop(a.dir)
		a.dir, a.listing = dir, nil
	}
	return true
}

// has reports whether a lookup can be answered with "not found".
func (a *absentNames) has(op *meta.Lookup) bool {
	return op.Parent == a.dir && slices.Contains(a.names, op.Name) && a.c.cache.isContended(a.dir) && a.c.ses.leasesValid()
}

// askBeside sends a FindAbsent with a lookup, if the last one suggests that more will miss.
func (a *absentNames) askBeside(op *meta.Lookup) {
	n := a.c.leases.nodeOf(op.Parent)
	if op.Parent != a.dir || a.missed == "" || a.query != nil || n.mutating > 0 || n.recalls > 0 {
		return
	}
	find := &meta.FindAbsent{Dir: a.dir}
	if op.Name == a.missed {
		find.Names = []string{op.Name}
	} else if a.wasListed(a.missed) && a.wasListed(op.Name) {
		for i := range a.listing {
			find.Names = append(find.Names, a.listing[i].Name)
		}
	} else {
		return
	}
	a.drop(a.dir)
	a.send(find)
}

func (a *absentNames) wasListed(name string) bool {
	return slices.ContainsFunc(a.listing, func(e meta.DirEntry) bool { return e.Name == name })
}

func (a *absentNames) send(find *meta.FindAbsent) {
	o := &op{body: find, afterSeq: a.c.log.lastSeq(find.Dir)}
	o.done = func(res meta.Result, _ error) {
		if absent, ok := res.(*meta.NamesResult); ok && o.accessOnly && !a.queryIsVoid {
			a.names = absent.Names
		}
		a.query = nil
	}
	a.query, a.queryIsVoid = o, false
	a.c.ops.submit(o)
}
