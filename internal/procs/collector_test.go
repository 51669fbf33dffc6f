package procs

import "testing"

func TestGrowthPercent(t *testing.T) {
	const mib = 1 << 20
	for _, tt := range []struct {
		live uint64
		rate float64
		want int
	}{{0, 0, 50}, {8 * mib, 0.4 * mib, 55}, {8 * mib, 900 * mib, 550}, {0, 900 * mib, 1050}, {1000 * mib, 900 * mib, 54}} {
		if got := growthPercent(tt.live, tt.rate); got != tt.want {
			t.Errorf("%d live bytes and %.0f a second: %d %%, want %d", tt.live, tt.rate, got, tt.want)
		}
	}
}
