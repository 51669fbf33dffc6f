package kernel

import (
	"cmp"
	"context"
	"slices"
	"strings"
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

	// Text must be part of the name, the display name, or a label's key or
	// value; lower case.
	Text       string
	Phases     []string // one of these; nil: any
	ExternalID string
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
}

// List returns a page of the resources of a workspace that keep says yes to
// (nil: all). Its memory is that of a page, however many there are.
func (c *Collection[S, T]) List(ctx context.Context, workspace string, q Query, keep func(*Resource[S, T]) bool) (Page[S, T], error) {
	if q.Limit <= 0 {
		q.Limit = 50
	}
	order := q.compare()
	if len(q.Parents) > 0 {
		amongSiblings := order
		order = func(a, b Position) int { return slices.CompareFunc(q.ancestry(a), q.ancestry(b), amongSiblings) }
	}
	if q.FromEnd {
		forward := order
		order = func(a, b Position) int { return forward(b, a) }
	}
	var page Page[S, T]
	byOrder := func(a, b *Resource[S, T]) int { return order(a.position(), b.position()) }
	err := c.Each(ctx, workspace, func(r *Resource[S, T]) error {
		if keep != nil && !keep(r) {
			return nil
		}
		page.Total++
		if q.Behind != nil && order(r.position(), *q.Behind) <= 0 || !matches(q, r) {
			return nil
		}
		at, _ := slices.BinarySearchFunc(page.Items, r, byOrder)
		if at <= q.Limit { // one more than wanted tells whether there is more
			page.Items = slices.Insert(page.Items, at, r)
			page.Items = page.Items[:min(len(page.Items), q.Limit+1)]
		}
		return nil
	})
	if err != nil {
		return Page[S, T]{}, err
	}
	more := len(page.Items) > q.Limit
	page.Items = page.Items[:min(len(page.Items), q.Limit)]
	switch {
	case q.FromEnd:
		slices.Reverse(page.Items)
	case more:
		last := page.Items[q.Limit-1].position()
		page.Next = &last
	}
	return page, nil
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

func matches[S, T any](q Query, r *Resource[S, T]) bool {
	if q.ExternalID != "" && r.Meta.ExternalID != q.ExternalID {
		return false
	}
	if q.Phases != nil && !slices.Contains(q.Phases, r.Phase) {
		return false
	}
	has := func(s string) bool { return strings.Contains(strings.ToLower(s), q.Text) }
	if has(r.Name) || has(r.Meta.DisplayName) {
		return true
	}
	for k, v := range r.Meta.Labels {
		if has(k) || has(v) {
			return true
		}
	}
	return false
}
