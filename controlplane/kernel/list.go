package kernel

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// Order is the order of a list.
type Order string

// The orders. Resources made in the same instant are ordered by name.
const (
	NewestFirst Order = "createdAt:desc" // the default
	OldestFirst Order = "createdAt:asc"
	NameUp      Order = "name:asc"
	NameDown    Order = "name:desc"
)

// Query says which part of a list is wanted.
type Query struct {
	Order Order
	// Behind continues a list behind a position; nil begins it.
	Behind *Position
	Limit  int // 0: 50
	// FromEnd wants the last page instead of the first.
	FromEnd bool
	// Parents has the parent of each resource that has one, by the resource's name. A resource
	// is then listed below its parent, and Order applies among siblings.
	Parents map[string]Position
	// Nested is like Parents, but takes the parents from Keys, and so need not read all resources.
	Nested bool
	// Among limits the list to the resources with one of these terms, of which none may have two; nil: all.
	Among []string

	// Text must be part of the name, the display name, or a label's key or
	// value; lower case.
	Text       string
	Phases     []string // one of these; nil: any
	ExternalID string
	Labels     map[string]string // all of these
}

// Position is a place in a list, whatever the order and whether the resource
// that had it exists still.
type Position struct {
	Created time.Time `json:"c"`
	Name    string    `json:"n"`
}

// Page is a part of a list.
type Page[S, T any] struct {
	Items []*Resource[S, T]
	// Next is the position to go on behind; nil at the end.
	Next *Position
	// Total counts all that the list can show, whatever the query filters.
	Total int
	// Parents has the name of each item's parent, by the item's name: see Keys.
	Parents map[string]string
}

// List returns a page of the resources of a workspace that keep says yes to (nil: all). The first call reads all
// records into an index, and later ones only the changes. keep is asked about every resource, so prefer Query.Among.
func (c *Collection[S, T]) List(ctx context.Context, workspace string, q Query, keep func(*Resource[S, T]) bool) (Page[S, T], error) {
	if q.Limit <= 0 {
		q.Limit = 50
	}
	page := Page[S, T]{Parents: map[string]string{}}
	var entries []*entry
	err := c.withIndex(ctx, workspace, func(x *index) error {
		s := x.selection(q)
		refused, err := c.refusedBy(keep, x, s.Among)
		page.Total = x.count(s.Among) - len(refused)
		entries = s.collect(q.Limit+1, func(e *entry) bool { return !refused[e] }) // one more tells whether there is more
		for _, e := range entries {
			if parent := x.parentOf(e); parent != nil {
				page.Parents[e.Name] = parent.Name
			}
		}
		return err
	})
	if err == nil {
		page.Items, err = c.decodeAll(entries[:min(len(entries), q.Limit)])
	}
	switch {
	case err != nil:
		return Page[S, T]{}, err
	case q.FromEnd:
		slices.Reverse(page.Items)
	case len(entries) > q.Limit:
		page.Next = new(entries[q.Limit-1].Position)
	}
	return page, nil
}

func (c *Collection[S, T]) refusedBy(keep func(*Resource[S, T]) bool, x *index, terms []string) (map[*entry]bool, error) {
	refused := map[*entry]bool{}
	for i := 0; keep != nil && i < len(terms); i++ {
		for e := range x.walk(terms[i], NameUp, nil) {
			if r, err := c.decode(e.record); err != nil {
				return nil, err
			} else if !keep(r) {
				refused[e] = true
			}
		}
	}
	return refused, nil
}

// prefix starts the keys of a workspace, "" for all workspaces.
func (c *Collection[S, T]) prefix(workspace string) string {
	if workspace == "" {
		return c.kind + "/"
	}
	return c.key(workspace, "")
}

// Each calls f for every resource of a workspace, "" for all workspaces, by
// name. An error of f ends it.
func (c *Collection[S, T]) Each(ctx context.Context, workspace string, f func(*Resource[S, T]) error) error {
	if workspace != "" {
		workspace += "/"
	}
	return c.EachWithPrefix(ctx, workspace, f)
}

// EachWithPrefix is Each for the resources whose WORKSPACE/NAME starts with prefix.
func (c *Collection[S, T]) EachWithPrefix(ctx context.Context, prefix string, f func(*Resource[S, T]) error) error {
	prefix = c.kind + "/" + prefix
	after := ""
	for {
		records, err := c.records.List(ctx, prefix, after, 0)
		if err != nil || len(records) == 0 {
			return err
		}
		for _, rec := range records {
			r, err := c.decode(rec)
			if err != nil {
				return err
			}
			if err := f(r); err != nil {
				return err
			}
		}
		after = records[len(records)-1].Key
	}
}

func (r *Resource[S, T]) position() Position { return Position{r.Meta.CreatedAt, r.Name} }

// ancestry returns the ancestors of a position, oldest first, followed by the position.
func (q Query) ancestry(p Position) (line []Position) {
	for found := true; found; p, found = q.Parents[p.Name] {
		line = append(line, p)
	}
	slices.Reverse(line)
	return line
}

func (q Query) compare() func(a, b Position) int {
	byTime := func(a, b Position) int { return cmp.Or(a.Created.Compare(b.Created), cmp.Compare(a.Name, b.Name)) }
	byName := func(a, b Position) int { return cmp.Compare(a.Name, b.Name) }
	switch q.Order {
	case OldestFirst:
		return byTime
	case NameUp:
		return byName
	case NameDown:
		return func(a, b Position) int { return byName(b, a) }
	default:
		return func(a, b Position) int { return byTime(b, a) }
	}
}
