package kernel

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

// Collection keeps the resources of one kind, in all workspaces. Safe for
// concurrent use.
type Collection[S, T any] struct {
	records Records
	kind    string
	keys    *func(*Resource[S, T]) Keys // or nil; a pointer keeps the type comparable
	indexes *indexes
}

// NewCollection returns the resources of kind, a word such as drive, stored
// under kind/WORKSPACE/NAME.
func NewCollection[S, T any](records Records, kind string) *Collection[S, T] {
	return &Collection[S, T]{records: records, kind: kind, indexes: new(indexes)}
}

// Create stores a new resource of which Workspace, Name, Meta, Spec and, where
// it is known already, Status and Phase are given, and fills in the rest.
// errs.Exist: the name is taken, perhaps by a resource that is being deleted.
func (c *Collection[S, T]) Create(ctx context.Context, r *Resource[S, T]) error {
	r.Revision, r.Observed = 0, 0
	return c.create(ctx, r)
}

// CreateObserved is Create for a resource whose Status already matches its Spec, so that its
// reconciler has nothing to store.
func (c *Collection[S, T]) CreateObserved(ctx context.Context, r *Resource[S, T]) error {
	r.Revision, r.Observed = 0, 1
	return c.create(ctx, r)
}

// Replace stores a new resource, as Create does, in the place of one that has
// ended but is still kept. errs.Again: old was changed since it was read.
func (c *Collection[S, T]) Replace(ctx context.Context, old, r *Resource[S, T]) error {
	r.Revision, r.Observed = old.Revision, 0
	return c.create(ctx, r)
}

// SetSpec updates a resource, or creates it. It is for those that have one writer.
func (c *Collection[S, T]) SetSpec(ctx context.Context, workspace, name string, spec S) error {
	_, err := c.Update(ctx, workspace, name, func(r *Resource[S, T]) error { r.Spec = spec; return nil })
	if errs.Is(err, errs.NotExist) {
		err = c.Create(ctx, &Resource[S, T]{Workspace: workspace, Name: name, Spec: spec})
	}
	return err
}

func (c *Collection[S, T]) create(ctx context.Context, r *Resource[S, T]) error {
	if !segment(r.Workspace) || !segment(r.Name) {
		return errs.E(c.kind+".create", errs.Invalid, "a name must have 1 to 128 characters and no slash", nil)
	}
	now := time.Now().UTC()
	r.UID = NewUID()
	r.Meta.CreatedAt, r.Meta.UpdatedAt = now, now
	if !r.backdated.IsZero() {
		r.Meta.CreatedAt = r.backdated
	}
	r.Generation, r.Deleted = 1, nil
	err := c.put(ctx, r)
	if errs.Is(err, errs.Exist) {
		return errs.E(c.kind+".create", errs.Exist, c.kind+" "+r.Name+" already exists", nil)
	}
	return err
}

func segment(s string) bool { return s != "" && len(s) <= 128 && !strings.Contains(s, "/") }

// NewUID returns 16 random lower-case letters and digits, 80 bits.
func NewUID() string { return strings.ToLower(rand.Text()[:16]) }

func (c *Collection[S, T]) key(workspace, name string) string {
	return c.kind + "/" + workspace + "/" + name
}

// put writes r if its record has r.Revision still.
func (c *Collection[S, T]) put(ctx context.Context, r *Resource[S, T]) error {
	value, err := json.Marshal(r)
	if err != nil {
		return errs.E(c.kind+".put", errs.Invalid, r.Name, err)
	}
	revision, err := c.records.Put(ctx, c.key(r.Workspace, r.Name), value, r.Revision)
	if err != nil {
		return errs.E(c.kind+".put", errs.Other, "", err)
	}
	r.Revision, r.record = revision, Record{Key: c.key(r.Workspace, r.Name), Value: value, Revision: revision}
	return nil
}

// decode is the inverse of put.
func (c *Collection[S, T]) decode(rec Record) (*Resource[S, T], error) {
	r := new(Resource[S, T])
	if err := json.Unmarshal(rec.Value, r); err != nil {
		return nil, errs.E(c.kind+".get", errs.Corrupt, "record "+rec.Key, err)
	}
	r.Revision, r.record = rec.Revision, rec
	return r, nil
}

// Get returns errs.NotExist for an unknown name. A resource that is being
// deleted is returned, with Deleted set.
func (c *Collection[S, T]) Get(ctx context.Context, workspace, name string) (*Resource[S, T], error) {
	if !segment(workspace) || !segment(name) {
		return nil, c.missing(name)
	}
	rec, err := c.records.Get(ctx, c.key(workspace, name))
	if errs.Is(err, errs.NotExist) {
		return nil, c.missing(name)
	}
	if err != nil {
		return nil, errs.E(c.kind+".get", errs.Other, "", err)
	}
	return c.decode(rec)
}

func (c *Collection[S, T]) missing(name string) error {
	return errs.E(c.kind+".get", errs.NotExist, c.kind+" "+name+" not found", nil)
}

// Update changes a resource by compare-and-set: change is called with its
// present state, again when somebody else was faster, and must do nothing else.
// An error of change ends it and is returned. Generation and UpdatedAt are
// kept; nothing is written when nothing changed.
func (c *Collection[S, T]) Update(ctx context.Context, workspace, name string, change func(*Resource[S, T]) error) (*Resource[S, T], error) {
	for {
		r, err := c.Get(ctx, workspace, name)
		if err != nil {
			return nil, err
		}
		err = c.change(ctx, r, change)
		if !errs.Is(err, errs.Again) {
			return r, err
		}
		if ctx.Err() != nil {
			return nil, errs.E(c.kind+".update", errs.Canceled, name, ctx.Err())
		}
	}
}

// updateFrom is Update without its read, unless the record has changed since r was read or there is nothing to write.
func (c *Collection[S, T]) updateFrom(ctx context.Context, r *Resource[S, T], change func(*Resource[S, T]) error) (*Resource[S, T], error) {
	if known, err := c.decode(r.record); err == nil {
		switch err := c.change(ctx, known, change); {
		case errs.Is(err, errs.Again), errs.Is(err, errs.NotExist):
		case err != nil, known.Revision != r.record.Revision:
			return known, err
		}
	}
	return c.Update(ctx, r.Workspace, r.Name, change)
}

// change applies one change to r, which was just read.
func (c *Collection[S, T]) change(ctx context.Context, r *Resource[S, T], change func(*Resource[S, T]) error) error {
	before, err := fingerprint(r)
	if err != nil {
		return err
	}
	if err := change(r); err != nil {
		return err
	}
	after, err := fingerprint(r)
	if err != nil {
		return err
	}
	if bytes.Equal(before.all, after.all) {
		return nil
	}
	if !bytes.Equal(before.spec, after.spec) {
		r.Generation++
	}
	if !bytes.Equal(before.spec, after.spec) || !bytes.Equal(before.meta, after.meta) {
		r.Meta.UpdatedAt = time.Now().UTC()
	}
	return c.put(ctx, r)
}

// parts are a resource as JSON, to see what a change changed.
type parts struct{ spec, meta, all []byte }

func fingerprint[S, T any](r *Resource[S, T]) (p parts, err error) {
	for _, part := range []struct {
		to *[]byte
		of any
	}{{&p.spec, r.Spec}, {&p.meta, r.Meta}, {&p.all, r}} {
		if *part.to, err = json.Marshal(part.of); err != nil {
			return p, errs.E("resource.update", errs.Invalid, r.Name, err)
		}
	}
	return p, nil
}

// MarkDeleted asks for the end of a resource; the reconciler does the rest. A
// second call changes nothing.
func (c *Collection[S, T]) MarkDeleted(ctx context.Context, workspace, name string) (*Resource[S, T], error) {
	return c.Update(ctx, workspace, name, func(r *Resource[S, T]) error {
		if r.Deleted == nil {
			now := time.Now().UTC()
			r.Deleted = &now
		}
		return nil
	})
}

// Remove removes the record of r, whatever has changed in it; if there is none
// any more, or the name belongs to another resource now, there is nothing to do.
func (c *Collection[S, T]) Remove(ctx context.Context, r *Resource[S, T]) error {
	for {
		now, err := c.Get(ctx, r.Workspace, r.Name)
		if errs.Is(err, errs.NotExist) || err == nil && now.UID != r.UID {
			return nil
		}
		if err != nil {
			return err
		}
		err = c.records.Delete(ctx, c.key(r.Workspace, r.Name), now.Revision)
		if err == nil || !errs.Is(err, errs.Again) && !errs.Is(err, errs.NotExist) {
			return err
		}
	}
}

// Save stores Status, Phase and Events of r as those of its generation, and
// keeps what others changed meanwhile. errs.NotExist: the resource is gone.
func (c *Collection[S, T]) Save(ctx context.Context, r *Resource[S, T]) error {
	stored, err := c.updateFrom(ctx, r, func(now *Resource[S, T]) error {
		if now.UID != r.UID {
			return errs.E(c.kind+".save", errs.NotExist, r.Name+" was replaced", nil)
		}
		r.superseded = r.superseded || now.Revision != r.Revision
		now.Status, now.Phase, now.Observed = r.Status, r.Phase, r.Generation
		now.Events = mergeEvents(now.Events, r.Events)
		return nil
	})
	if err != nil {
		return err
	}
	r.Revision, r.record = stored.Revision, stored.record
	return nil
}

// mergeEvents adds to events those of more that it lacks, by time.
func mergeEvents(events, more []Event) []Event {
	for _, e := range more {
		if !slices.ContainsFunc(events, func(o Event) bool {
			return o.Time.Equal(e.Time) && o.Type == e.Type && o.Message == e.Message && o.Status == e.Status
		}) {
			events = append(events, e)
		}
	}
	slices.SortStableFunc(events, func(a, b Event) int { return a.Time.Compare(b.Time) })
	return lastEvents(events)
}

// Wait returns the resource as soon as until says yes to it. errs.NotExist: it
// is gone.
func (c *Collection[S, T]) Wait(ctx context.Context, workspace, name string, until func(*Resource[S, T]) bool) (*Resource[S, T], error) {
	for {
		since, err := c.records.Now(ctx)
		if err != nil {
			return nil, err
		}
		r, err := c.Get(ctx, workspace, name)
		if err != nil {
			return nil, err
		}
		if r, err = c.follow(ctx, r, max(since, r.Revision), until); !errs.Is(err, errs.Range) {
			return r, err
		}
	}
}

// WaitFrom is Wait for a resource that the caller has just read or written. It starts from that state instead of a new read.
func (c *Collection[S, T]) WaitFrom(ctx context.Context, r *Resource[S, T], until func(*Resource[S, T]) bool) (*Resource[S, T], error) {
	if known, err := c.decode(r.record); err == nil {
		if now, err := c.follow(ctx, known, known.Revision, until); !errs.Is(err, errs.Range) {
			return now, err
		}
	}
	return c.Wait(ctx, r.Workspace, r.Name, until)
}

// follow watches r, which was current at the revision since. errs.Range: that is too long ago.
func (c *Collection[S, T]) follow(ctx context.Context, r *Resource[S, T], since uint64, until func(*Resource[S, T]) bool) (*Resource[S, T], error) {
	for !until(r) {
		latest := r.record
		changes, now, err := c.records.Watch(ctx, latest.Key, since)
		if err != nil {
			return nil, err
		}
		for _, change := range changes {
			if change.Key == latest.Key { // and not a longer name
				latest = change
			}
		}
		if latest.Value == nil {
			return nil, c.missing(r.Name)
		}
		if r, err = c.decode(latest); err != nil {
			return nil, err
		}
		since = now
	}
	return r, nil
}
