package maintenance

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
)

func TestSpaceTrend(t *testing.T) {
	for name, tt := range map[string]struct {
		size       uint64   // GiB
		free       []uint64 // every 10 s
		nearlyFull bool
	}{
		"less than a tenth":          {100, []uint64{9}, true},
		"a tenth of a large disk":    {1000, []uint64{50, 50}, false},
		"full within a minute":       {100, []uint64{90, 80, 70, 60, 50, 40}, true},
		"full within two minutes":    {100, []uint64{85, 80, 75, 70, 65, 60, 55, 50}, false},
		"the writer has stopped":     {100, []uint64{90, 40, 40}, false},
		"a large file some time ago": {100, []uint64{90, 40, 40, 40, 40, 40, 40, 39}, false},
	} {
		var trend SpaceTrend
		var got bool
		for i, free := range tt.free {
			got = trend.Add(int64(i)*int64(10*time.Second), chunk.Status{Used: (tt.size - free) << 30, Free: free << 30})
		}
		if got != tt.nearlyFull {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
