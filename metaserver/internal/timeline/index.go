package timeline

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"agentdrive/internal/kv"
)

// The index leads from the hash of an author and a path to the pages with their changes. It is a tree
// of nodes that each have many hashes, so that a record costs a small part of a key.
//
// The end of a segment of the log adds 16 nodes to each level, one for each value of a hexadecimal
// digit of the hash. Those of level 0 list the segment's pages. Those of level L list 16 nodes of the
// level below, and so cover 16^L segments, but only for the hashes whose last L digits are those of
// the segment's number. So every segment costs the same, and a search reads fewer than 16 nodes of a
// level before it can go on with the level above.
const (
	segmentPages   = 64
	segmentRecords = segmentPages * pageRecords
	digitBits      = 4
	fanout         = 1 << digitBits
	levels         = 4
	childBits      = 8
	// maxDepth is how many directories above a change are indexed. A deeper path is searched for by its start.
	maxDepth = 32
	// maxPostings bounds a node, which only names that are chosen for their hashes can fill.
	maxPostings = 1 << 14
)

// span returns how many segments a node of a level covers.
func span(level int) uint64 { return 1 << (digitBits * level) }

func digit(n uint64, level int) byte { return byte(n / span(level) % fanout) }

// hashOf takes the author "" for anybody.
func hashOf(author, path string) uint64 {
	return (xxhash.Sum64String(author) + xxhash.Sum64String(path)) >> childBits
}

// indexedPaths returns the directories above a path from the root on, and the path, as far as they are indexed.
func indexedPaths(paths []string, path string) []string {
	for i := 0; i <= len(path) && len(paths) <= maxDepth; i++ {
		if i == len(path) || path[i] == '/' {
			paths = append(paths, path[:i])
		}
	}
	return paths
}

// hashes returns those of all queries that list a record of the page, in order.
func (p *page) hashes() (hashes []uint64) {
	paths := make([]string, 0, maxDepth+1)
	var names []string
	for i := range p.records {
		r := &p.records[i]
		if r.Superseded {
			continue
		}
		names = namesOf(append(names[:0], ""), r.Author)
		if r.Via != "" {
			names = append(names, r.Via)
		}
		for _, path := range indexedPaths(paths, r.path()) {
			for _, name := range names {
				hashes = append(hashes, hashOf(name, path))
			}
		}
	}
	slices.Sort(hashes)
	return slices.Compact(hashes)
}

// posting is a hash, and in its low bits a child that has it. The child 0 is the newest.
type posting uint64

func newPosting(hash, child uint64) posting { return posting(hash<<childBits | child) }

func (p posting) hash() uint64 { return uint64(p) >> childBits }

func (p posting) child() uint64 { return uint64(p) % (1 << childBits) }

// nodeID names a node. Its children are pages at level 0, and otherwise nodes.
type nodeID struct {
	segment uint64 // the newest that it covers
	level   int
	digit   byte
}

// nodeOver returns the node of a level that covers a hash in a segment.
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

// indexSegment takes the hashes of each of a segment's pages, from the newest on.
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

// hashesOfChildren reads what the nodes of a segment and a level above 0 cover.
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

// unindex removes a page from the nodes that lead a hash to it.
func (t *Timeline) unindex(tx kv.Tx, hash, page uint64) error {
	segment, child := page/segmentPages, segmentPages-1-page%segmentPages
	for level := range levels {
		id := nodeOver(hash, segment, level)
		if level > 0 {
			child = (id.segment - segment) / span(level-1)
		}
		n, err := t.loadNode(tx, id)
		i := slices.Index(n.postings, newPosting(hash, child))
		if i < 0 { // the node is still to come, or full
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

// deleteIndex deletes the nodes that a segment has added. They cover no later one.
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

// search finds the pages in a range that may have a hash.
type search struct {
	*Timeline
	v              kv.View
	hash           uint64
	oldest, newest uint64
	visit          func(page uint64) (more bool, _ error)
}

// run calls visit from the newest page on. It reports whether that has wanted more each time.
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
