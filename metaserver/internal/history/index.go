package history

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"agentdrive/internal/kv"
)

// The index leads from the hash of an author and a path to the pages with matching records. A record
// is indexed under its path and each directory above it, for each name of its author and for "anybody".
// One key for each of those would cost far more than the change itself. So the index is written once
// for each complete segment, as a tree of nodes that each hold many hashes.
//
// Each segment adds 16 nodes to each of four levels, one for each value of a hexadecimal digit of the hash.
//
//   - A node of level 0 lists the segment's pages that have a hash. The hash's last digit selects the node.
//   - A node of level L lists 16 nodes of the level below, so it covers the last 16^L segments. But it
//     covers only the hashes whose last L digits equal the last L digits of the segment's number.
//
// The second rule spreads the work. If the nodes of level 1 were all built after each 16th segment,
// that entry would be 16 times as slow. Instead, each segment builds the upper nodes for its share of
// the hashes, and all segments cost the same.
//
// For example, a search is for a hash that ends in 0x025, and the newest complete segment is 0x138:
//
//	level 0  segments 0x138, 0x137 and 0x136, one node each
//	level 1  the node of segment 0x135, which covers 0x126 to 0x135
//	level 2  the node of segment 0x125, which covers 0x026 to 0x125
//
// and so on. It reads fewer than 16 nodes of a level before it can go on with the level above, and it
// descends only into children that have the hash.
const (
	segmentPages   = 64
	segmentRecords = segmentPages * pageRecords
	digitBits      = 4
	fanout         = 1 << digitBits
	levels         = 4
	childBits      = 8
	// maxDepth is how many directories above a change are indexed. A query for a deeper path
	// searches for its first maxDepth names, and filters the records.
	maxDepth = 32
	// maxPostings bounds a node. Only names that were chosen for their hashes can fill one.
	// A full node gives up its list, so searches through it are slower, but still complete.
	maxPostings = 1 << 14
)

// span returns how many segments a node of a level covers.
func span(level int) uint64 { return 1 << (digitBits * level) }

func digit(n uint64, level int) byte { return byte(n / span(level) % fanout) }

// hashOf returns the hash of an author and a path. The author "" stands for anybody.
func hashOf(author, path string) uint64 {
	return (xxhash.Sum64String(author) + xxhash.Sum64String(path)) >> childBits
}

// indexedPaths appends the root, the directories above a path, and the path, as far as they are
// indexed. For "/a/b", these are "", "/a" and "/a/b".
func indexedPaths(paths []string, path string) []string {
	for i := 0; i <= len(path) && len(paths) <= maxDepth; i++ {
		if i == len(path) || path[i] == '/' {
			paths = append(paths, path[:i])
		}
	}
	return paths
}

// hashes returns the sorted hashes of all queries that list a record of the page.
func (p *page) hashes() (hashes []uint64) {
	paths, hashed := make([]string, 0, maxDepth+1), make([]string, 0, maxDepth+1)
	var names []string
	var previous *record // whose paths are in hashed
	for i := range p.records {
		r := &p.records[i]
		if r.Superseded {
			continue
		}
		if previous == nil || r.Author != previous.Author || r.Via != previous.Via {
			names, hashed = namesOf(append(names[:0], ""), r.Author), hashed[:0]
			if r.Via != "" {
				names = append(names, r.Via)
			}
		}
		paths = indexedPaths(paths[:0], r.path())
		for depth, path := range paths {
			if depth < len(hashed) && hashed[depth] == path { // neighbouring records mostly share their directories
				continue
			}
			for _, name := range names {
				hashes = append(hashes, hashOf(name, path))
			}
		}
		previous, paths, hashed = r, hashed, paths
	}
	slices.Sort(hashes)
	return slices.Compact(hashes)
}

// posting says that a child of a node has a hash. The low bits are the child, where 0 is the newest.
type posting uint64

func newPosting(hash, child uint64) posting { return posting(hash<<childBits | child) }

func (p posting) hash() uint64 { return uint64(p) >> childBits }

func (p posting) child() uint64 { return uint64(p) % (1 << childBits) }

// nodeID names a node. Its children are pages at level 0, and otherwise nodes.
type nodeID struct {
	segment uint64 // the newest segment that the node covers
	level   int
	digit   byte
}

// nodeOver returns the node of a level that covers a hash in a segment. That node belongs to the
// segment itself or to a later one, so it may not exist yet.
func nodeOver(hash, segment uint64, level int) nodeID {
	return nodeID{segment + (hash-segment)%span(level), level, digit(hash, level)}
}

func (t *Timeline) nodeKey(id nodeID) []byte {
	return append(t.numberedKey(kindIndex, id.segment), byte(id.level), id.digit)
}

// node is stored as its postings, or as an empty value if it is full.
type node struct {
	postings []posting // by child
	full     bool      // any child may have any hash
	stored   []byte
}

func (t *Timeline) loadNode(v kv.View, id nodeID) (node, error) {
	val, ok, err := v.Get(t.nodeKey(id))
	if !ok {
		return node{}, err
	}
	n := node{postings: make([]posting, len(val)/8), full: len(val) == 0, stored: append([]byte{}, val...)}
	for i := range n.postings {
		n.postings[i] = posting(binary.BigEndian.Uint64(val[8*i:]))
	}
	return n, err
}

func (t *Timeline) saveNode(tx kv.Tx, id nodeID, n node) {
	var val []byte
	if n.full || len(n.postings) > maxPostings {
		val = []byte{}
	} else {
		for _, p := range n.postings {
			val = binary.BigEndian.AppendUint64(slices.Grow(val, 8*len(n.postings)-len(val)), uint64(p))
		}
	}
	if val != nil || n.stored != nil {
		t.replace(tx, t.nodeKey(id), n.stored, val)
	}
}

// indexSegment writes the nodes of a complete segment. children has the hashes of each of its pages, newest first.
func (t *Timeline) indexSegment(tx kv.Tx, segment uint64, children [][]uint64) error {
	var full bool
	for level := range levels {
		if level > 0 {
			var err error
			if children, full, err = t.hashesOfChildren(tx, segment, level); err != nil {
				return err
			}
		}
		var nodes [fanout]node
		for child, hashes := range children {
			for _, hash := range hashes {
				n := &nodes[digit(hash, level)]
				n.postings = append(n.postings, newPosting(hash, uint64(child)))
			}
		}
		for i, n := range nodes {
			n.full = full
			t.saveNode(tx, nodeID{segment, level, byte(i)}, n)
		}
	}
	return nil
}

// hashesOfChildren returns the hashes in each of the lower nodes that a segment's nodes of a level
// above 0 cover, newest first. full is set if one of the lower nodes is full.
func (t *Timeline) hashesOfChildren(v kv.View, segment uint64, level int) (children [][]uint64, full bool, _ error) {
	for age := uint64(0); age < span(level) && age <= segment; age += span(level - 1) {
		n, err := t.loadNode(v, nodeID{segment - age, level - 1, digit(segment, level-1)})
		if err != nil {
			return nil, false, err
		}
		hashes := make([]uint64, len(n.postings))
		for i, p := range n.postings {
			hashes[i] = p.hash()
		}
		slices.Sort(hashes)
		children, full = append(children, slices.Compact(hashes)), full || n.full
	}
	return children, full, nil
}

// unindex removes a page from the node of level 0 that leads a hash to it. If that node then lacks
// the hash altogether, unindex removes the node from the level above, and so on.
func (t *Timeline) unindex(tx kv.Tx, hash, page uint64) error {
	segment, child := page/segmentPages, segmentPages-1-page%segmentPages
	for level := range levels {
		id := nodeOver(hash, segment, level)
		if level > 0 {
			child = (id.segment - segment) / span(level-1)
		}
		n, err := t.loadNode(tx, id)
		i := slices.Index(n.postings, newPosting(hash, child))
		if i < 0 { // the node has not been written yet, or is full
			return err
		}
		n.postings = slices.Delete(n.postings, i, i+1)
		t.saveNode(tx, id, n)
		if slices.ContainsFunc(n.postings, func(p posting) bool { return p.hash() == hash }) {
			break
		}
	}
	return nil
}

// deleteIndex deletes the nodes that an expired segment has added. They cover only that segment and older ones.
func (t *Timeline) deleteIndex(tx kv.Tx, segment uint64) error {
	var keys, values [][]byte
	err := tx.Scan(t.numberedKey(kindIndex, segment), t.numberedKey(kindIndex, segment+1), func(key, val []byte) bool {
		keys, values = append(keys, slices.Clone(key)), append(values, append([]byte{}, val...))
		return true
	})
	for i, key := range keys {
		t.replace(tx, key, values[i], nil)
	}
	return err
}

// search finds the pages from oldest to newest that may have a hash.
type search struct {
	*Timeline
	v              kv.View
	hash           uint64
	oldest, newest uint64
	visit          func(page uint64) (more bool, _ error)
}

// run calls visit for each such page, newest first, until visit wants no more. It reports whether it reached the oldest page.
func (s *search) run() (more bool, err error) {
	for end := s.newest + 1; end > s.oldest; {
		segment, level := (end-1)/segmentPages, 0
		if segment == s.Next/segmentRecords { // not indexed yet
			end--
			more, err = s.visit(end)
		} else {
			for level+1 < levels && nodeOver(s.hash, segment, level+1).segment == segment {
				level++
			}
			end = (segment + 1 - min(span(level), segment+1)) * segmentPages
			more, err = s.descend(segment, level)
		}
		if !more || err != nil {
			return false, err
		}
	}
	return true, nil
}

// descend visits the pages below the node of a segment and a level.
func (s *search) descend(segment uint64, level int) (more bool, _ error) {
	n, err := s.loadNode(s.v, nodeOver(s.hash, segment, level))
	if err != nil {
		return false, err
	}
	last, childPages := (segment+1)*segmentPages-1, uint64(1)
	if level > 0 {
		childPages = span(level-1) * segmentPages
	}
	for child := uint64(0); n.full && child*childPages < span(level)*segmentPages; child++ {
		n.postings = append(n.postings, newPosting(s.hash, child))
	}
	for _, p := range n.postings {
		age := p.child() * childPages
		if p.hash() != s.hash || age+s.oldest > last || level == 0 && last-age > s.newest {
			continue
		}
		if level > 0 {
			more, err = s.descend((last-age)/segmentPages, level-1)
		} else {
			more, err = s.visit(last - age)
		}
		if !more || err != nil {
			return false, err
		}
	}
	return true, nil
}
