package planner

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"strings"

	"agentdrive/metaserver/internal/similarity"
	"agentdrive/metaserver/meta"
)

// Editors and "sed -i" save a file by replacing its inode, and "git checkout" renames a file by writing a new one.
// The identity then shows no rename, so the remaining removed and added files are paired by their content, as in git.
//
// That reads files, so it is limited to the renames that can matter: the other side must have changed the old file, or
// the removed directory around it. Files that git does not see, such as ignored ones, are not paired,
// and neither are files of different checkouts, which are often clones of one project.

// Limits on the search. Beyond them files stay a removal and an addition, and a change to the old file is a conflict.
const (
	maxSimilarPairs = 7000 * 7000 // removed files times added files, like git's merge.renameLimit
	maxIndexedBytes = 16 << 20    // of the removed files, whose index takes several times as much memory
)

// pairSimilar completes the departures of the side s. changedByOther has files of the base, as markChanged finds them.
func (d *departures) pairSimilar(in *input, s side, changedByOther map[meta.Ino]bool) {
	contents := in.options.Contents
	isSource := func(at *diffAt, f *File) bool {
		return f.isRegular() && f.Size > 0 && f.Size <= maxMergedFile && !strings.Contains(at.path, "/.git/") && !in.caches.isIgnored(at.path, false)
	}
	checkoutOf := func(at *diffAt) string { // of two directories above one path, the deeper sorts last
		return max(in.caches.ours.dirOf(at.path).Checkout, in.caches.theirs.dirOf(at.path).Checkout)
	}
	var index similarity.Index
	var removed []*departure
	others := map[uint64][]*File{} // the removed files that do not matter, by size
	for _, x := range d.list {
		switch old := x.from.old; {
		case x.to != nil || !old.isRegular():
		case !changedByOther[old.Ino] && (x.from.parent.new != nil || !changedByOther[x.from.parent.old.Ino]):
			others[old.Size] = append(others[old.Size], old)
		case len(d.added) > 0 && isSource(x.from, old):
			removed = append(removed, x)
		}
	}
	if removed == nil {
		return
	}
	added := slices.DeleteFunc(d.unpaired(), func(at *diffAt) bool { return !isSource(at, at.new) })
	if len(added) == 0 || len(added)*len(removed) > maxSimilarPairs {
		return
	}
	slices.SortStableFunc(removed, func(a, b *departure) int { return cmp.Compare(a.from.old.Size, b.from.old.Size) })
	for i, total := 0, uint64(0); i < len(removed) && total < maxIndexedBytes; i++ {
		data, _ := contents.bytes(in.base, removed[i].from.old) // a file that cannot be read matches nothing
		index.Add(data)
		total += removed[i].from.old.Size
	}
	digests := map[[sha256.Size]byte]bool{} // of the other files with the sizes that were asked for
	isExactRename := func(f *File) bool {
		for _, old := range others[f.Size] {
			if sum, ok := contents.digest(in.base, old); ok {
				digests[sum] = true
			}
		}
		delete(others, f.Size)
		sum, _ := contents.digest(s, f)
		return digests[sum]
	}
	var pairs []similarPair
	for _, at := range added {
		if !index.MayMatch(int(at.new.Size)) {
			continue
		}
		data, _ := contents.bytes(s, at.new)
		var found []similarPair
		for _, m := range index.Matches(data) {
			if x := removed[m.File]; checkoutOf(x.from) == checkoutOf(at) {
				found = append(found, similarPair{x, at, m.Percent})
			}
		}
		slices.SortStableFunc(found, similarPair.compare)
		if found != nil && (found[0].percent == 100 || !isExactRename(at.new)) {
			pairs = append(pairs, found[:min(len(found), pairsPerFile)]...)
		}
	}
	slices.SortStableFunc(pairs, similarPair.compare)
	taken := map[*diffAt]bool{}
	for _, p := range pairs {
		if p.removed.to == nil && !taken[p.added] {
			p.removed.to, taken[p.added] = p.added, true
		}
	}
}

// pairsPerFile is how many of its best matches an added file keeps. It bounds the memory if all files are alike.
const pairsPerFile = 4

// similarPair is a possible rename.
type similarPair struct {
	removed *departure
	added   *diffAt
	percent float64
}

// compare puts the more similar pair first, and among equal pairs the one that keeps the file's name.
func (p similarPair) compare(q similarPair) int {
	changesName := func(p similarPair) int {
		if p.removed.from.name == p.added.name {
			return 0
		}
		return 1
	}
	return cmp.Or(cmp.Compare(q.percent, p.percent), changesName(p)-changesName(q))
}
