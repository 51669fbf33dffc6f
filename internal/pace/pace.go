// Package pace limits work: a Bucket by its rate, and a Budget by the time that it takes.
package pace

import "time"

// Bucket is a token bucket that admits work whenever it is not in debt, so that a request of any size
// can pass. It has no clock: times are monotonic, from any start. The zero Bucket admits everything.
type Bucket struct {
	Rate    float64       // units per second; 0 is unlimited
	Burst   time.Duration // how much idle time is saved up
	ReadyAt time.Duration // when the debt is paid
}

// maxDebt keeps absurd sizes from overflowing ReadyAt.
const maxDebt = 24 * time.Hour

// Charge records n units of work.
func (b *Bucket) Charge(now time.Duration, n uint64) {
	if b.Rate > 0 && n > 0 {
		cost := time.Duration(min(float64(n)*float64(time.Second)/b.Rate, float64(maxDebt)))
		b.ReadyAt = min(now+b.Debt(now)+cost, now+maxDebt)
	}
}

// Debt returns how long work must wait. It is negative if time has been saved up.
func (b *Bucket) Debt(now time.Duration) time.Duration { return max(b.ReadyAt-now, -b.Burst) }

// Reset starts over, without debt, if the rate differs.
func (b *Bucket) Reset(rate float64) {
	if rate != b.Rate {
		b.Rate, b.ReadyAt = rate, 0
	}
}
