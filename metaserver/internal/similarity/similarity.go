// Package similarity measures how much of their content two files share, as git does to detect renames.
//
// A file is cut into pieces: its lines, with long lines cut every 64 bytes. The similarity of two files is the size of
// the pieces that both have, in any order, as a share of the larger file.
package similarity

import (
	"bytes"

	"github.com/cespare/xxhash/v2"
)

// Threshold is the percentage from which git takes two files for versions of one.
const Threshold = 50

const maxPiece = 64

// Index compares a file with many others at once. The zero value is empty.
type Index struct {
	sizes  []int
	pieces map[uint64][]share // by the hash of the piece
}

// share is the number of bytes that all occurrences of a piece have in a file of the index.
type share struct{ file, bytes int }

// Add adds a file. The files are numbered from 0.
func (x *Index) Add(data []byte) {
	if x.pieces == nil {
		x.pieces = map[uint64][]share{}
	}
	for hash, n := range pieces(data) {
		x.pieces[hash] = append(x.pieces[hash], share{len(x.sizes), n})
	}
	x.sizes = append(x.sizes, len(data))
}

// MayMatch reports whether a file of this size could reach the Threshold, which saves reading most files.
func (x *Index) MayMatch(size int) bool {
	for _, other := range x.sizes {
		if size > 0 && 100*min(size, other) >= Threshold*max(size, other) {
			return true
		}
	}
	return false
}

// Match is a file of the index with its similarity in percent.
type Match struct {
	File    int
	Percent float64
}

// Matches returns the files that reach the Threshold, in the order of their numbers.
func (x *Index) Matches(data []byte) (matches []Match) {
	shared := make([]int, len(x.sizes))
	for hash, n := range pieces(data) {
		for _, s := range x.pieces[hash] {
			shared[s.file] += min(n, s.bytes)
		}
	}
	for file, n := range shared {
		if larger := max(len(data), x.sizes[file]); n > 0 && 100*n >= Threshold*larger {
			matches = append(matches, Match{file, 100 * float64(n) / float64(larger)})
		}
	}
	return matches
}

// pieces returns the bytes by the hash of the piece. The kind of line ending makes no difference.
func pieces(data []byte) map[uint64]int {
	sizes := map[uint64]int{}
	for line := range bytes.Lines(data) {
		for ; len(line) > maxPiece; line = line[maxPiece:] {
			sizes[xxhash.Sum64(line[:maxPiece])] += maxPiece
		}
		sizes[xxhash.Sum64(bytes.TrimRight(line, "\r\n"))] += len(line)
	}
	return sizes
}
