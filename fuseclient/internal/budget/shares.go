package budget

import (
	"slices"

	"agentdrive/fuseclient/core"
)

// The parts of a budget add up to 9/16. The rest is for the journal's copy of buffered
// writes, and for the garbage between two collections.

// Blocks is the part of a budget for the block cache.
func Blocks(bytes int) int { return bytes / 8 }

// SharedFiles is the part of a budget for small files that mounts have in common.
func SharedFiles(bytes int) int { return bytes / 16 }

// forMounts is the part of a budget, or of a sandbox's size, for what mounts hold by themselves.
func forMounts(bytes int) core.Memory { return core.Memory{Cache: bytes / 4, Writes: bytes / 8} }

// limitFor returns the limit for each of several mounts that share a total.
func limitFor(mounts []*mount, total core.Memory) core.Memory {
	var caches, writes []int
	for _, m := range mounts {
		caches, writes = append(caches, m.held.Cache), append(writes, m.held.Writes)
	}
	return core.Memory{Cache: level(caches, total.Cache), Writes: level(writes, total.Writes)}
}

// level returns total while the amounts fit into it. Otherwise it returns a limit that cuts twice the excess
// from the largest amounts, but is at least an equal share. For example, 10, 20 and 80 in 100 give 60.
// Cutting more than the excess holds newcomers back if nobody can give anything up, as in an outage.
func level(amounts []int, total int) int {
	excess := -total
	for _, n := range amounts {
		excess += n
	}
	if excess <= 0 {
		return total
	}
	slices.Sort(amounts)
	left, larger := total-excess, amounts
	for larger[0] < left/len(larger) {
		left, larger = left-larger[0], larger[1:]
	}
	return max(left/len(larger), total/len(amounts))
}
