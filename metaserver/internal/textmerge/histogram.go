package textmerge

import "slices"

// The histogram algorithm looks for a range of lines that both texts have, and prefers ranges with rare
// lines. It keeps that range, and repeats the search before it and after it. A function's name thus
// anchors the diff, and a closing brace does not.

const (
	// maxOccurrences is how often a line may occur and still be an anchor. The value is git's.
	maxOccurrences = 64
	// maxSteps bounds the time, which can be quadratic. Beyond it, matchAny does the rest.
	maxSteps = 200_000_000
)

// region is a range of lines in each of the two texts.
type region struct{ startA, endA, startB, endB int }

// histogram matches the lines of two texts.
type histogram struct {
	textA, textB   []string
	a, b           []int // the texts, with a number for each distinct line
	removed, added []bool
	steps          int

	// The occurrences in the searched region of a.
	count, first []int // by the number of the line
	next         []int // by position; the end of the region if there is no further occurrence
}

// changedLines returns the lines of a that are removed, and the lines of b that are added.
func changedLines(a, b []string) (removed, added []bool) {
	numbers := map[string]int{}
	numbered := func(lines []string) (list []int) {
		for _, line := range lines {
			if _, known := numbers[line]; !known {
				numbers[line] = len(numbers)
			}
			list = append(list, numbers[line])
		}
		return list
	}
	h := &histogram{textA: a, textB: b, a: numbered(a), b: numbered(b), next: make([]int, len(a))}
	h.removed, h.added = slices.Repeat([]bool{true}, len(a)), slices.Repeat([]bool{true}, len(b))
	h.count, h.first = make([]int, len(numbers)), make([]int, len(numbers))
	h.match(region{0, len(a), 0, len(b)})
	return h.removed, h.added
}

func (h *histogram) keep(i, j int) { h.removed[i], h.added[j] = false, false }

func (h *histogram) match(r region) {
	for r.startA < r.endA && r.startB < r.endB {
		anchor, found := h.findAnchor(r)
		if !found {
			matchAny(h.textA[r.startA:r.endA], h.textB[r.startB:r.endB], func(i, j int) { h.keep(r.startA+i, r.startB+j) })
			return
		}
		for i := range anchor.endA - anchor.startA {
			h.keep(anchor.startA+i, anchor.startB+i)
		}
		h.match(region{r.startA, anchor.startA, r.startB, anchor.startB})
		r.startA, r.startB = anchor.endA, anchor.endB
	}
}

// findAnchor returns a common range in r. A range replaces the best so far if it is longer, or has a rarer line.
func (h *histogram) findAnchor(r region) (best region, found bool) {
	if h.steps += r.endA - r.startA + r.endB - r.startB; h.steps > maxSteps {
		return best, false
	}
	h.index(r)
	rarest := maxOccurrences + 1
	for j := r.startB; j < r.endB && h.steps <= maxSteps; {
		line, nextB := h.b[j], j+1
		if h.count[line] > 0 && h.count[line] <= rarest {
			for i := h.first[line]; i < r.endA; {
				common, count := h.extend(r, i, j)
				if common.endA-common.startA > max(best.endA-best.startA, 1) || count < rarest {
					best, rarest = common, count
				}
				for nextB = max(nextB, common.endB); i < common.endA; {
					i = h.next[i]
				}
			}
		}
		j = nextB
	}
	for _, line := range h.a[r.startA:r.endA] {
		h.count[line] = 0
	}
	return best, rarest <= maxOccurrences
}

func (h *histogram) index(r region) {
	for i := r.endA - 1; i >= r.startA; i-- {
		line := h.a[i]
		if h.count[line] == 0 {
			h.first[line] = r.endA
		}
		h.next[i], h.first[line] = h.first[line], i
		h.count[line]++
	}
}

// extend returns the longest common range around the equal lines i and j, and how often its rarest line occurs.
func (h *histogram) extend(r region, i, j int) (common region, count int) {
	c := region{i, i + 1, j, j + 1}
	for c.startA > r.startA && c.startB > r.startB && h.a[c.startA-1] == h.b[c.startB-1] {
		c.startA, c.startB = c.startA-1, c.startB-1
	}
	for c.endA < r.endA && c.endB < r.endB && h.a[c.endA] == h.b[c.endB] {
		c.endA, c.endB = c.endA+1, c.endB+1
	}
	count = h.count[h.a[i]]
	for _, line := range h.a[c.startA:c.endA] {
		count = min(count, h.count[line])
	}
	h.steps += c.endA - c.startA
	return c, count
}
