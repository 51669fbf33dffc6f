package fusetransport

// openReads counts the workers that are between the start of a read and the return of
// Handler.Accept. Guarded by readers.mu.
type openReads struct {
	round   int // advanced by each CatchUp
	current int // begun in this round
	earlier int
}

func (p *readers) beginRead() (round int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reads.current++
	return p.reads.round
}

func (p *readers) endRead(round int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if round == p.reads.round {
		p.reads.current--
	} else {
		p.reads.earlier--
	}
}

func (p *readers) beginRound() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reads = openReads{round: p.reads.round + 1, earlier: p.reads.earlier + p.reads.current}
}

func (p *readers) earlierReads() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.reads.earlier
}

// CatchUp returns when the Handler has accepted every message that was in the kernel's queue, or with
// a worker, before the call. It calls pause between its checks.
//
// A worker that sleeps in read(2) looks like a worker that has a message and waits for a processor. So
// wake must make the kernel send a message that has no effect. If wake returns false, CatchUp gives up.
// The reads of a sparing connection do not block, so they need no such message.
func (c *Conn) CatchUp(wake func() bool, pause func()) {
	c.catchUpMu.Lock()
	defer c.catchUpMu.Unlock()
	p, blocks := &c.readers, c.dev.raw == nil
	for c.dev.readable(0) && !p.isStopped() {
		pause()
	}
	p.beginRound()
	for p.earlierReads() > 0 && !p.isStopped() {
		for range p.earlierReads() {
			if blocks && !wake() {
				return
			}
		}
		pause()
	}
}
