package clock

import "time"

// UntilTick returns the time from now to the next multiple of period, which is in (0, period].
// Loops that pause for so long wake up together, even in different processes. Waking up is most
// of what an idle server costs.
func UntilTick(now time.Time, period time.Duration) time.Duration {
	return now.Truncate(period).Add(period).Sub(now)
}
