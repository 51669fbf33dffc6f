package kernel

import (
	"iter"
	"slices"
	"strings"
)

// walk yields the entries of a term in an order, behind a position unless that is nil.
func (x *index) walk(term string, order Order, behind *Position) iter.Seq[*entry] {
	tree, ascending := x.byTime, order == OldestFirst || order == NameUp
	if order == NameUp || order == NameDown {
		tree = x.byName
	}
	from, compare := posting{term: term, end: !ascending}, Query{Order: order}.compare()
	if behind != nil {
		from = posting{term: term, entry: &entry{Position: *behind}}
	}
	return func(yield func(*entry) bool) {
		visit := func(p posting) bool {
			return p.term == term && (behind != nil && compare(p.Position, *behind) == 0 || yield(p.entry))
		}
		if ascending {
			tree.Ascend(from, visit)
		} else {
			tree.Descend(from, visit)
		}
	}
}

func first(entries iter.Seq[*entry], n int) (list []*entry) {
	for e := range entries {
		if list = append(list, e); len(list) >= n {
			break
		}
	}
	return list
}

func (x *index) parentOf(e *entry) *entry {
	for parent := range x.walk(e.parent, NameUp, nil) {
		return parent
	}
	return nil
}

// selection is a Query on an index.
type selection struct {
	Query
	x       *index
	order   Order      // in which the page is collected, which is backwards for FromEnd
	filters [][]string // an entry needs one term of each
}

func (x *index) selection(q Query) *selection {
	s := &selection{Query: q, x: x, order: q.Order}
	if q.FromEnd {
		s.order = q.Order.reverse()
	}
	if q.Among == nil {
		s.Among = []string{AnyTerm}
	}
	s.Among = slices.Compact(slices.Sorted(slices.Values(s.Among)))
	s.filters = [][]string{s.Among}
	if q.ExternalID != "" {
		s.filters = append(s.filters, []string{externalTerm(q.ExternalID)})
	}
	for name, value := range q.Labels {
		s.filters = append(s.filters, []string{labelTerm(name, value)})
	}
	if q.Phases != nil {
		var terms []string
		for _, phase := range slices.Compact(slices.Sorted(slices.Values(q.Phases))) {
			terms = append(terms, phaseTerm(phase))
		}
		s.filters = append(s.filters, terms)
	}
	return s
}

func (x *index) count(terms []string) (n int) {
	for _, term := range terms {
		n += x.counts[term]
	}
	return n
}

func (s *selection) matches(e *entry) bool {
	has := func(term string) bool { return slices.Contains(e.terms, term) }
	lacks := func(terms []string) bool { return !slices.ContainsFunc(terms, has) }
	return !slices.ContainsFunc(s.filters, lacks) && strings.Contains(e.text, s.Text)
}

// collect returns the first n entries that match and are kept.
func (s *selection) collect(n int, keep func(*entry) bool) (list []*entry) {
	take := func(entries iter.Seq[*entry], n int) {
		for e := range entries {
			if s.matches(e) && keep(e) {
				if list, n = append(list, e), n-1; n == 0 {
					return
				}
			}
		}
	}
	if s.Nested {
		take(func(yield func(*entry) bool) { s.walkTree(rootTerm, s.lineTo(s.Behind), yield) }, n)
		return list
	}
	order := Query{Order: s.order}.compare()
	rarest := slices.MinFunc(s.filters, func(a, b []string) int { return s.x.count(a) - s.x.count(b) })
	if len(s.Parents) == 0 {
		for _, term := range rarest {
			take(s.x.walk(term, s.order, s.Behind), n)
		}
	} else { // the index does not know this order
		order = s.compareByAncestry
		take(s.x.walk(AnyTerm, s.order, nil), len(s.x.entries))
		list = slices.DeleteFunc(list, func(e *entry) bool { return s.Behind != nil && order(e.Position, *s.Behind) <= 0 })
	}
	slices.SortFunc(list, func(a, b *entry) int { return order(a.Position, b.Position) })
	return list[:min(n, len(list))]
}

// lineTo returns the ancestors of a position, oldest first, followed by the position.
func (s *selection) lineTo(p *Position) (line []*entry) {
	if p == nil {
		return nil
	}
	last := &entry{Position: *p}
	s.x.byName.Ascend(posting{term: AnyTerm, entry: last}, func(found posting) bool {
		if found.term == AnyTerm && found.Name == p.Name && found.Created.Equal(p.Created) {
			last = found.entry
		}
		return false
	})
	for e := last; e != nil; e = s.x.parentOf(e) {
		line = append(line, e)
	}
	slices.Reverse(line)
	return line
}

// walkTree yields the entries of a term, each before its descendants, or after them for FromEnd.
// It starts behind the end of line, whose first entry belongs to the term.
func (s *selection) walkTree(term string, line []*entry, yield func(*entry) bool) bool {
	below := func(e *entry, line []*entry) bool { return e.id == "" || s.walkTree(childTerm(e.id), line, yield) }
	var behind *Position
	if len(line) > 0 {
		e, isPassed := line[0], len(line) == 1 && s.FromEnd
		if !isPassed && (!below(e, line[1:]) || s.FromEnd && !yield(e)) {
			return false
		}
		behind = &e.Position
	}
	for e := range s.x.walk(term, s.order, behind) {
		if !s.FromEnd && !yield(e) || !below(e, nil) || s.FromEnd && !yield(e) {
			return false
		}
	}
	return true
}

func (q Query) compareByAncestry(a, b Position) int {
	if q.FromEnd {
		a, b = b, a
	}
	return slices.CompareFunc(q.ancestry(a), q.ancestry(b), q.compare())
}

func (o Order) reverse() Order {
	switch o {
	case OldestFirst:
		return NewestFirst
	case NameUp:
		return NameDown
	case NameDown:
		return NameUp
	}
	return OldestFirst
}
