package engine

import (
	"hash/crc32"
	"sync"

	"agentdrive/chunkserver/chunk"
)

// The CRC of a+b follows from the CRCs of a and b. So one pass over the data gives the checksums
// of its pages, of its strides and of a reply.

// pageShift has, for each byte of a CRC, what that byte contributes after a further page.
var pageShift = sync.OnceValue(func() (table *[4][256]uint32) {
	table = new([4][256]uint32)
	for i := range table {
		for b := range table[i] {
			table[i][b] = crc32.Update(uint32(b)<<(8*i), castagnoli, zeros[:page]) ^ crc(zeros[:page])
		}
	}
	return table
})

// joinPage is crc32.Update(before, castagnoli, p) for a page p whose own CRC is sum.
func joinPage(before, sum uint32) uint32 {
	t := pageShift()
	return t[0][byte(before)] ^ t[1][byte(before>>8)] ^ t[2][byte(before>>16)] ^ t[3][before>>24] ^ sum
}

// verifyStrides is chunk.BadStride that also returns the CRCs of the whole pages of intact data.
func verifyStrides(data []byte, sums []uint32) (pages []uint32, bad int) {
	pages = make([]uint32, 0, len(data)/page)
	for i, want := range sums {
		var sum uint32
		rest := data[i*chunk.SumStride : min((i+1)*chunk.SumStride, len(data))]
		for ; len(rest) >= page; rest = rest[page:] {
			pages = append(pages, crc(rest[:page]))
			sum = joinPage(sum, pages[len(pages)-1])
		}
		if crc32.Update(sum, castagnoli, rest) != want {
			return nil, i
		}
	}
	return pages, -1
}
