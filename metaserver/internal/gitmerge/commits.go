package gitmerge

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// Limits on the searches for merge bases. Beyond them, two commits count as unrelated.
const (
	maxAncestors = 20_000  // steps of one search
	maxSteps     = 500_000 // of all searches in a repository
	maxOpenLines = 1000    // of history, which a search follows at once
)

// commit is zero if the object cannot be read.
type commit struct {
	tree    string
	parents []string
	time    int64 // of the committer
}

func parseCommit(data []byte) (c commit) {
	header, _, _ := strings.Cut(string(data), "\n\n")
	for line := range strings.SplitSeq(header, "\n") {
		switch key, value, _ := strings.Cut(line, " "); key {
		case "tree":
			c.tree = value
		case "parent":
			c.parents = append(c.parents, value)
		case "committer":
			if words := strings.Fields(value); len(words) >= 2 {
				c.time, _ = strconv.ParseInt(words[len(words)-2], 10, 64) // a wrong time only prolongs a search
			}
		}
	}
	return c
}

// commitGraph answers questions about the ancestry of commits, and reads each commit once.
type commitGraph struct {
	objects objectStore
	commits map[string]commit
	steps   int
}

func newCommitGraph(objects objectStore) *commitGraph {
	return &commitGraph{objects: objects, commits: map[string]commit{}}
}

func (g *commitGraph) get(name string) commit {
	if _, known := g.commits[name]; !known {
		g.commits[name] = parseCommit(g.objects.read(name))
	}
	return g.commits[name]
}

// descends reports whether the commit name is known to be ancestor, or to have ancestor in its history.
func (g *commitGraph) descends(name, ancestor string) bool {
	return slices.Contains(g.commonAncestors(name, ancestor), ancestor)
}

// mergeBase returns the latest common ancestor of two commits, or "" if none is known.
func (g *commitGraph) mergeBase(a, b string) (best string) {
	for _, name := range g.commonAncestors(a, b) {
		if best == "" || g.descends(name, best) {
			best = name
		}
	}
	return best
}

// commonAncestors walks back from both commits, always at the newest commit so far, and marks from which of them
// each commit is reached. It stops where the two walks meet, so its cost does not depend on the older history.
// The result has the latest common ancestors. If commits have equal or wrong times, it may also have earlier ones.
func (g *commitGraph) commonAncestors(a, b string) (found []string) {
	const fromA, fromB, belowFound = 1, 2, 4
	marks, queue := map[string]int{a: fromA}, []string{a, b}
	marks[b] |= fromB
	isOpen := func(name string) bool { return marks[name]&belowFound == 0 }
	for end := min(g.steps+maxAncestors, maxSteps); g.steps < end && len(queue) < maxOpenLines && slices.ContainsFunc(queue, isOpen); g.steps++ {
		name := slices.MaxFunc(queue, func(x, y string) int { return cmp.Compare(g.get(x).time, g.get(y).time) })
		queue = slices.DeleteFunc(queue, func(other string) bool { return other == name })
		mark := marks[name]
		if mark == fromA|fromB {
			found, mark = append(found, name), mark|belowFound
		}
		for _, parent := range g.get(name).parents {
			if marks[parent]|mark != marks[parent] {
				marks[parent], queue = marks[parent]|mark, append(queue, parent)
			}
		}
	}
	return found
}
