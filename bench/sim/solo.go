package sim

import "agentdrive/metaserver/meta"

// firstCurrent is the first of the seeds in which all mounts use the newest cluster version, and so the
// drive lease (rules S12 and C14) and listings of whole trees. Seed firstCurrent+n has the steps of seed n.
const firstCurrent = uint64(1) << 34

func (p *Plan) isCurrent() bool { return p.Seed >= firstCurrent }

// baseSeed is the seed that decides which kind of plan this is.
func (p *Plan) baseSeed() uint64 { return p.Seed % firstCurrent }

// currentPlan makes the plan of a seed from firstCurrent on.
func currentPlan(seed uint64) *Plan {
	p := NewPlan(seed - firstCurrent)
	p.Seed, p.Leases = seed, true
	p.Barriers = p.Barriers || seed%7 < 3
	return p
}

// takesLeases decides whether a daemon asks for leases. In two of three current plans the first client
// starts as the drive's only mount, beside clients such as MCP's that take none. When one of those is
// killed, it may come back as a second mount.
func (c *client) takesLeases() bool {
	if p := c.w.plan; !p.isCurrent() || p.Seed/3%3 == 0 || c.id == 0 {
		return c.w.leases
	}
	return c.incarnations > 1 && c.rng.IntN(2) == 0
}

// withoutGrants returns a result as the state gave it, before the leader's core marked what it grants.
func withoutGrants(res *meta.TreeResult) *meta.TreeResult {
	pages := append([]meta.TreePage(nil), res.Pages...)
	for i := range pages {
		pages[i].Granted = false
	}
	return &meta.TreeResult{Pages: pages}
}
