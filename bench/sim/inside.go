package sim

import (
	"fmt"

	client_core "agentdrive/fuseclient/core"
)

// mountsInside has something mounted inside some clients' mounts now and then: an
// epoch would take it away. The adapter tells the core before and after.
func (c *client) mountsInside() {
	rng := c.w.rand(fmt.Sprintf("inside %d.%d", c.id, c.incarnations))
	if !c.incEpoch || !c.leases || rng.IntN(4) > 0 {
		return
	}
	on := false
	var turn func()
	turn = func() {
		if c.goodbye || c.w.ending {
			return
		}
		on = !on
		if !on {
			c.inside = false
		}
		c.kernel.issue(client_core.LoneNames{On: on}, func(a client_core.Answer) {
			c.inside = on && a.Err == nil
			c.later(span(rng, 50*ms, 2000*ms), turn)
		})
	}
	c.later(span(rng, 100*ms, 3000*ms), turn)
}

// checkEpoch is called when the core wants all names dropped.
func (c *client) checkEpoch() {
	if c.inside {
		c.w.fail("%s drops all names, and with them what is mounted inside", c.name)
	}
}
