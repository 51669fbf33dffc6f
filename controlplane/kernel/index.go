package kernel

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
)

// Keys are what a resource can be found by, besides its labels, phase and external ID.
type Keys struct {
	// Terms are for Query.Among and Collection.Find.
	Terms []string
	// ID is a term that only this resource has, and Parent the ID of its parent. Both may be empty.
	ID, Parent string
}

// The terms of the index itself start with a zero byte.
const (
	// AnyTerm finds all resources.
	AnyTerm  = "\x00"
	rootTerm = "\x00root" // has no parent that exists
)

func childTerm(parent string) string      { return "\x00child " + parent }
func phaseTerm(phase string) string       { return "\x00phase " + phase }
func externalTerm(id string) string       { return "\x00external " + id }
func labelTerm(name, value string) string { return "\x00label " + name + "\x00" + value }

// entry is a resource in an index.
type entry struct {
	Position
	record     Record
	terms      []string // without rootTerm
	id, parent string
	text       string // what Query.Text searches, with zero bytes between the parts
}

// posting lists an entry under a term. Without an entry it is the start of the term, or its end.
type posting struct {
	term string
	*entry
	end bool
}

// postingTree hides a B-tree, which every user of Collection would otherwise compile.
type postingTree interface {
	Set(posting) (posting, bool)
	Delete(posting) (posting, bool)
	Ascend(posting, func(posting) bool)
	Descend(posting, func(posting) bool)
}

func newPostingTree(order func(a, b Position) int) postingTree {
	rank := func(p posting) int {
		switch {
		case p.end:
			return 2
		case p.entry != nil:
			return 1
		}
		return 0
	}
	return btree.NewBTreeGOptions(func(a, b posting) bool {
		if a.term != b.term {
			return a.term < b.term
		} else if a.entry == nil || b.entry == nil {
			return rank(a) < rank(b)
		}
		if byOrder := order(a.Position, b.Position); byOrder != 0 {
			return byOrder < 0
		}
		return a.record.Key < b.record.Key // in a list of all workspaces
	}, btree.Options{NoLocks: true})
}

// index is a copy in memory of the records of one kind and workspace, sorted under each of their terms.
type index struct {
	revision       uint64            // it has all changes up to this one
	entries        map[string]*entry // by key
	counts         map[string]int    // by term
	byTime, byName postingTree
	// worthUntil is the revision beyond which reading all records again is cheaper than reading the changes.
	worthUntil atomic.Uint64
}

func newIndex() *index {
	return &index{
		entries: map[string]*entry{}, counts: map[string]int{},
		byTime: newPostingTree(Query{Order: OldestFirst}.compare()), byName: newPostingTree(Query{Order: NameUp}.compare()),
	}
}

func (x *index) post(term string, e *entry, present bool) {
	p := posting{term: term, entry: e}
	if present {
		x.byTime.Set(p)
		if _, replaced := x.byName.Set(p); !replaced {
			x.counts[term]++
		}
	} else if _, found := x.byName.Delete(p); found {
		x.byTime.Delete(p)
		if x.counts[term]--; x.counts[term] == 0 {
			delete(x.counts, term)
		}
	}
}

// set replaces the entry of a key; nil removes it.
func (x *index) set(key string, e *entry) {
	old := x.entries[key]
	delete(x.entries, key)
	if old != nil {
		for _, term := range append(old.terms, rootTerm) {
			x.post(term, old, false)
		}
	}
	if e != nil {
		x.entries[key] = e
		for _, term := range e.terms {
			x.post(term, e, true)
		}
		x.post(rootTerm, e, x.counts[e.parent] == 0)
	}
	if old != nil && e != nil && old.id == e.id {
		return
	}
	for _, changed := range []*entry{old, e} {
		if changed != nil && changed.id != "" {
			for _, child := range slices.Collect(x.walk(childTerm(changed.id), NameUp, nil)) {
				x.post(rootTerm, child, x.counts[changed.id] == 0)
			}
		}
	}
}

// indexes has the indexes of a collection's workspaces. The zero value is ready.
type indexes struct {
	using keylock.Locks[string] // by workspace: guards its index

	mu     sync.Mutex // guards loaded; leaf
	loaded map[string]*index
}

func (all *indexes) take(workspace string) *index {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.loaded[workspace]
}

// keep stores a new index, and drops those that are too old to be of use.
func (all *indexes) keep(workspace string, x *index) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.loaded == nil {
		all.loaded = map[string]*index{}
	}
	maps.DeleteFunc(all.loaded, func(_ string, other *index) bool { return other.worthUntil.Load() < x.revision })
	all.loaded[workspace] = x
}

// IndexBy sets the keys of the resources. Call it before the first List or Find.
func (c *Collection[S, T]) IndexBy(keys func(*Resource[S, T]) Keys) { c.keys = &keys }

// withIndex calls use with an index that has all changes made before the call.
func (c *Collection[S, T]) withIndex(ctx context.Context, workspace string, use func(*index) error) error {
	unlock, err := c.indexes.using.Lock(ctx, workspace)
	if err != nil {
		return errs.E(c.kind+".list", errs.Canceled, "", err)
	}
	defer unlock()
	now, err := c.records.Now(ctx)
	if err != nil {
		return err
	}
	x := c.indexes.take(workspace)
	usable := x != nil && x.revision <= now && now <= x.worthUntil.Load() // the metadata may have been rolled back
	if usable {
		err = c.catchUp(ctx, x, workspace, now)
	}
	isNew := !usable || errs.Is(err, errs.Range)
	if isNew {
		x = newIndex()
		x.revision = now
		err = c.Each(ctx, workspace, func(r *Resource[S, T]) error { c.enter(x, r); return nil })
	}
	if err != nil {
		return err
	}
	x.worthUntil.Store(x.revision + uint64(len(x.entries)) + fewChanges)
	if isNew {
		c.indexes.keep(workspace, x)
	}
	return use(x)
}

// fewChanges cost about as much to read as an empty list.
const fewChanges = 64

// catchUp watches all kinds, because a watch of one would wait if that has not changed.
func (c *Collection[S, T]) catchUp(ctx context.Context, x *index, workspace string, now uint64) error {
	prefix := c.prefix(workspace)
	for x.revision < now {
		changes, revision, err := c.records.Watch(ctx, "", x.revision)
		if err != nil {
			return err
		}
		for _, change := range changes {
			if !strings.HasPrefix(change.Key, prefix) {
				continue
			} else if change.Value == nil {
				x.set(change.Key, nil)
			} else if r, err := c.decode(change); err != nil {
				return err
			} else {
				c.enter(x, r)
			}
		}
		x.revision = revision
	}
	return nil
}

func (c *Collection[S, T]) enter(x *index, r *Resource[S, T]) {
	var keys Keys
	if c.keys != nil {
		keys = (*c.keys)(r)
	}
	x.set(r.record.Key, newEntry(r.record, r.position(), r.Phase, &r.Meta, keys))
}

func newEntry(rec Record, at Position, phase string, m *Meta, keys Keys) *entry {
	e := &entry{Position: at, record: rec, id: keys.ID, parent: keys.Parent}
	e.terms = append([]string{AnyTerm, phaseTerm(phase)}, keys.Terms...)
	if keys.ID != "" {
		e.terms = append(e.terms, keys.ID)
	}
	if keys.Parent != "" {
		e.terms = append(e.terms, childTerm(keys.Parent))
	}
	if m.ExternalID != "" {
		e.terms = append(e.terms, externalTerm(m.ExternalID))
	}
	text := []string{at.Name, m.DisplayName}
	for name, value := range m.Labels {
		e.terms, text = append(e.terms, labelTerm(name, value)), append(text, name, value)
	}
	e.text = strings.ToLower(strings.Join(text, "\x00"))
	return e
}

// Find returns up to limit resources for each of the terms, by name; 0 means all.
func (c *Collection[S, T]) Find(ctx context.Context, workspace string, limit int, terms ...string) (found []*Resource[S, T], err error) {
	var entries []*entry
	err = c.withIndex(ctx, workspace, func(x *index) error {
		for _, term := range terms {
			entries = append(entries, first(x.walk(term, NameUp, nil), cmp.Or(limit, len(x.entries)))...)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return c.decodeAll(entries)
}

func (c *Collection[S, T]) decodeAll(entries []*entry) (list []*Resource[S, T], _ error) {
	for _, e := range entries {
		r, err := c.decode(e.record)
		if err != nil {
			return nil, err
		}
		list = append(list, r)
	}
	return list, nil
}
