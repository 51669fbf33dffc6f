package fusetransport

import (
	"sync"
	"sync/atomic"
)

// A new goroutine copies its stack several times during its first request, which takes a tenth of the time
// of a small read. So workers that are no longer needed wait here, for any connection of the process.

const maxSpareWorkers = 64

var (
	spareWork    = make(chan func())
	spareWorkers atomic.Int32
)

// goWork is workers.Go on a spare goroutine, if there is one.
func goWork(workers *sync.WaitGroup, work func()) {
	workers.Add(1)
	task := func() {
		defer workers.Done()
		work()
	}
	select {
	case spareWork <- task:
	default:
		go workUntilSurplus(task)
	}
}

func workUntilSurplus(task func()) {
	defer spareWorkers.Add(-1)
	for task(); spareWorkers.Add(1) <= maxSpareWorkers; task() {
		task = <-spareWork
		spareWorkers.Add(-1)
	}
}
