// Package erasure splits a block into Reed-Solomon shards and joins them again.
//
// The layout is stored on disk and must never change: data shard i holds the bytes
// from i*ShardSize, the last ones are padded with zeros, and parity uses the
// library's default (Vandermonde) matrix.
package erasure

import (
	"fmt"
	"regexp"
	"strconv"
	"sync"

	"github.com/klauspost/reedsolomon"

	"agentdrive/internal/errs"
)

// Limits of a scheme.
const (
	MaxData   = 16
	MaxParity = 4
)

// Scheme is a number of data and parity shards. The zero Scheme means none.
type Scheme struct{ Data, Parity uint8 }

var schemeText = regexp.MustCompile(`^\s*(\d{1,2})\s*\+\s*(\d{1,2})\s*$`)

// Parse reads a scheme such as "4+2".
func Parse(text string) (Scheme, error) {
	if m := schemeText.FindStringSubmatch(text); m != nil {
		data, _ := strconv.Atoi(m[1])
		parity, _ := strconv.Atoi(m[2])
		if s := (Scheme{uint8(data), uint8(parity)}); s.Valid() {
			return s, nil
		}
	}
	return Scheme{}, errs.E("", errs.Usage, fmt.Sprintf("invalid erasure scheme %.40q", text), nil).
		WithHint(fmt.Sprintf("use DATA+PARITY, such as 4+2, with 2 to %d data and 1 to %d parity shards", MaxData, MaxParity))
}

// Valid reports whether the scheme is within the limits.
func (s Scheme) Valid() bool {
	return s.Data >= 2 && s.Data <= MaxData && s.Parity >= 1 && s.Parity <= MaxParity
}

// String returns the form that Parse reads, or "" for the zero Scheme.
func (s Scheme) String() string {
	if s == (Scheme{}) {
		return ""
	}
	return fmt.Sprintf("%d+%d", s.Data, s.Parity)
}

// Shards returns the number of shards.
func (s Scheme) Shards() int { return int(s.Data) + int(s.Parity) }

// ShardSize returns the size of each shard of a block of the given length.
func (s Scheme) ShardSize(length int) int { return (length + int(s.Data) - 1) / int(s.Data) }

var encoders sync.Map // Scheme -> reedsolomon.Encoder

func (s Scheme) encoder() (reedsolomon.Encoder, error) {
	if e, ok := encoders.Load(s); ok {
		return e.(reedsolomon.Encoder), nil
	}
	e, err := reedsolomon.New(int(s.Data), int(s.Parity), reedsolomon.WithMaxGoroutines(1))
	if err == nil {
		encoders.Store(s, e)
	}
	return e, err
}

// Split returns all shards of a block. Data shards may share memory with it.
func (s Scheme) Split(block []byte) ([][]byte, error) {
	e, err := s.encoder()
	if err != nil {
		return nil, err
	}
	shards, err := e.Split(block[:len(block):len(block)])
	if err != nil {
		return nil, err
	}
	return shards, e.Encode(shards)
}

// Recover fills in the data shards that are nil. The others must hold the same
// range of their shards.
func (s Scheme) Recover(shards [][]byte) error {
	e, err := s.encoder()
	if err != nil {
		return err
	}
	return e.ReconstructData(shards)
}
