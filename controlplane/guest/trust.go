package guest

import (
	"os"
	"slices"

	"agentdrive/controlplane/internal/proxytrust"
)

// trustProxy makes later processes trust the egress proxy. The caller chooses neither
// names nor values, because this process is root and the caller may not be.
func (h *Handler) trustProxy(c *call) error {
	var in proxytrust.Request
	if err := c.body(&in); err != nil {
		return err
	}
	for _, e := range proxytrust.Env() {
		if slices.Contains(in.Keep, e.Name) {
			continue
		}
		if err := os.Setenv(e.Name, e.Value); err != nil {
			return err
		}
	}
	return c.reply(struct{}{})
}
