package core

// confirmer delays work until a quorum has confirmed that this server is still the leader
// (rule S3), like Raft's ReadIndex. One round is in flight at a time. Work that arrives
// during a round waits for the next, because the confirmation must begin after the work
// arrived.
type confirmer struct {
	*env
	round   uint64
	current []func() // waits for the round in flight; empty if there is none
	next    []func() // arrived during that round
}

// after runs fn after a confirmation that begins no earlier than now.
func (c *confirmer) after(fn func()) {
	c.next = append(c.next, fn)
	if len(c.current) == 0 {
		c.startRound()
	}
}

// beforeReply is after for reads and renewals, which a test may leave unconfirmed.
func (c *confirmer) beforeReply(fn func()) {
	if c.breaks.noConfirm {
		fn()
		return
	}
	c.after(fn)
}

func (c *confirmer) startRound() {
	c.current, c.next = c.next, nil
	if len(c.current) > 0 {
		c.round++
		c.emit(Confirm{c.round})
	}
}

func (c *confirmer) onConfirmed(ev Confirmed) {
	if len(c.current) == 0 || ev.Round != c.round {
		return // from an earlier term
	}
	if ev.Err != nil {
		// No quorum answered. If this server was deposed, the adapter will report it.
		c.next = append(c.current, c.next...)
		c.startRound()
		return
	}
	confirmed := c.current
	c.startRound()
	for _, fn := range confirmed {
		fn()
	}
}
