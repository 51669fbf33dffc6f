package inomap

import (
	"maps"
	"math/rand/v2"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestAgreesWithABuiltInMap(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var got Map[int]
	want := map[meta.Ino]int{}
	for step := 1; step <= 5000; step++ {
		ino := meta.Ino(random.IntN(3))<<62 + meta.Ino(random.IntN(4*pageSize))
		if got.Get(ino) != want[ino] {
			t.Fatalf("step %d: inode %d has %d, want %d", step, ino, got.Get(ino), want[ino])
		}
		got.Set(ino, step)
		want[ino] = step
		if step%500 == 0 {
			got.ClearIf(func(ino meta.Ino) bool { return want[ino]%2 == 0 })
			maps.DeleteFunc(want, func(_ meta.Ino, value int) bool { return value%2 == 0 })
		}
	}
}
