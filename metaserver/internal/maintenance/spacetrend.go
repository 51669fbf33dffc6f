package maintenance

import (
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
)

const (
	// freeingTime is about how long expired data takes to become free space.
	freeingTime = time.Minute
	// plentyOfSpace is enough for a disk of any size that is not filling fast.
	plentyOfSpace = 12 << 30
)

// SpaceTrend has the recent measurements of a chunk server's free space.
type SpaceTrend []spaceSample

type spaceSample struct {
	at   int64 // monotonic
	free uint64
}

// Add takes a measurement, and reports whether data that may expire early should: space is
// short, or it is shrinking and less is left than was taken within freeingTime.
func (t *SpaceTrend) Add(now int64, st chunk.Status) (nearlyFull bool) {
	recent := slices.DeleteFunc(*t, func(s spaceSample) bool { return now-s.at > int64(freeingTime) })
	halved := slices.ContainsFunc(recent, func(s spaceSample) bool { return s.free/2 > st.Free })
	fillsUp := halved && st.Free < recent[len(recent)-1].free
	*t = append(recent, spaceSample{now, st.Free})
	return fillsUp || st.NearlyFull() && st.Free < plentyOfSpace
}
