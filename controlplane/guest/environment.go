package guest

import (
	"encoding/json"
	"os"
	"strings"

	"agentdrive/controlplane/node"
)

// reloadEnvironment gives later processes the identity of a fork. The values come from a
// file that only root can write, because this process is root and the caller may not be.
func (h *Handler) reloadEnvironment(c *call) error {
	var env []string
	text, err := os.ReadFile(node.EnvironmentFile)
	if err == nil {
		err = json.Unmarshal(text, &env)
	}
	if err != nil {
		return refused("guest.environment", err)
	}
	if err := replaceEnvironment(env); err != nil {
		return err
	}
	return c.reply(struct{}{})
}

func replaceEnvironment(env []string) error {
	os.Clearenv()
	for _, pair := range env {
		name, value, _ := strings.Cut(pair, "=")
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	return nil
}
