package chunk

import "context"

// Health is what repair and monitoring need to know about a store.
type Health struct {
	// Incarnation is random, and changes whenever the store is opened. A store
	// can lose blocks unnoticed only between two incarnations.
	Incarnation uint64
	// Damaged lists up to MaxPerCall stored blocks that failed to read.
	Damaged []BlockID
	// Failure is the disk error that stopped the store from accepting writes.
	Failure string
	// Server is the ID that the store was created for.
	Server ServerID
}

// HealthReporter is a Store that reports its health. The grant needs RightRead.
type HealthReporter interface {
	Health(ctx context.Context, g Grant) (Health, error)
}
