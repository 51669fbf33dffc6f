package main

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/procfs"
)

// pool runs processes side by side. Many tests mostly wait, so it adds a process whenever too few threads want a processor.
type pool struct {
	least, most int                  // processes
	hasRoom     func() (bool, error) // whether one more process than least may start
	running     int
	ended       chan struct{}
}

// newPool returns a pool that keeps so many threads of tests runnable, beside a number of busy loops.
func newPool(threads, loops int) *pool {
	hasRoom := func() (bool, error) {
		proc, err := procfs.NewDefaultFS()
		if err != nil {
			return false, err
		}
		stat, err := proc.Stat()
		return int(stat.ProcessesRunning)-1 < threads+loops, err // the count includes its reader
	}
	return &pool{least: threads, most: 8 * threads, hasRoom: hasRoom, ended: make(chan struct{})}
}

// sampleEvery leaves a new process the time to become runnable.
const sampleEvery = 20 * time.Millisecond

// start waits for room, and then calls run in the background.
func (p *pool) start(ctx context.Context, run func()) (err error) {
	for room := false; !room && p.running >= p.least && err == nil; {
		select {
		case <-p.ended:
			p.running--
		case <-time.After(sampleEvery):
			if p.running < p.most {
				room, err = p.hasRoom()
			}
		}
	}
	if err = errors.Join(err, ctx.Err()); err != nil {
		return err
	}
	p.running++
	go func() {
		run()
		p.ended <- struct{}{}
	}()
	return nil
}

// wait returns when all processes have ended.
func (p *pool) wait() {
	for ; p.running > 0; p.running-- {
		<-p.ended
	}
}
