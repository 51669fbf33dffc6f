package rangeset

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// runs returns the longest ranges within r whose members have the value want.
func runs(members []bool, r Range, want bool) (found []Range) {
	for i := r.Off; i < r.End; i++ {
		switch last := len(found) - 1; {
		case members[i] != want:
		case last >= 0 && found[last].End == i:
			found[last].End++
		default:
			found = append(found, Range{i, i + 1})
		}
	}
	return found
}

func TestSetMatchesBitmap(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	var set Set
	members := make([]bool, 64)
	for step := range 5000 {
		off := random.Uint64N(52)
		r := Range{off, off + random.Uint64N(12)}
		within, gaps := runs(members, r, true), runs(members, r, false)
		if !slices.Equal(set.Within(r), within) || !slices.Equal(set.Gaps(r), gaps) {
			t.Fatalf("step %d: %v has %v and lacks %v, want %v and %v", step, r, set.Within(r), set.Gaps(r), within, gaps)
		}
		add := random.IntN(2) == 0
		if add {
			set.Add(r)
		} else if set.Remove(r) != (len(within) > 0) {
			t.Fatalf("step %d: Remove(%v) misreports a change", step, r)
		}
		for i := r.Off; i < r.End; i++ {
			members[i] = add
		}
	}
}
