package blockio

import (
	"sync"
	"time"
)

// Hedged reads help against one slow member. If all members are slow because they are overloaded, hedging adds to that load.
const (
	// hedgeShare of the bytes that are read may be asked for twice.
	hedgeShare = 0.05
	// hedgeBurst covers the reads that are in flight when a member stops. It is also regained in hedgeRefill without reads.
	hedgeBurst  = 8 << 20
	hedgeRefill = 10 * time.Second
	// minHedgeCost is what a small read counts as.
	minHedgeCost = 64 << 10
	// patiencePerByte is added to the least patience. It allows for 25 MB/s, because a large read queues behind its neighbours.
	patiencePerByte = 40 * time.Nanosecond
	// stuckRead is the least time after which a read asks another member although the budget is used up.
	stuckRead = time.Second
)

// hedgeBudget is safe for concurrent use. The zero value is a full budget.
type hedgeBudget struct {
	mu    sync.Mutex // guards the fields; leaf
	spent float64    // bytes
	at    time.Time
}

func (b *hedgeBudget) noteRead(size int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.spent = max(b.spent-hedgeShare*float64(max(size, minHedgeCost)), 0)
}

func (b *hedgeBudget) take(size int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.spent, b.at = max(b.spent-hedgeBurst*time.Since(b.at).Seconds()/hedgeRefill.Seconds(), 0), time.Now()
	if b.spent >= hedgeBurst {
		return false
	}
	b.spent += float64(max(size, minHedgeCost))
	return true
}

// hedge is called when patience has ended. It asks another member if the budget allows that, and returns the next patience.
func (u *get) hedge() time.Duration {
	if u.denied || u.r.hedges.take(len(u.dst)) {
		u.denied = false
		return u.ask()
	}
	u.denied = true
	usual, _ := u.r.members.patience(u.asked[len(u.asked)-1])
	return max(stuckRead, 2*usual)
}
