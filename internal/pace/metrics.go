package pace

import "agentdrive/internal/obs"

// Register adds the budget's metric to r.
func (b *Budget) Register(r *obs.Registry) {
	r.CounterFunc("agentdrive_background_work_seconds_total", "Time that compaction, scrubs, tiering and rebalancing have worked", func() float64 { return b.Worked().Seconds() })
}
