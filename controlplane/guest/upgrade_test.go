package guest

import "testing"

func TestUpgradeOfCurrentServerCompletes(t *testing.T) {
	newSandbox(t, func(c *Config) { c.Upgrade = "/proc/self/exe" }).run([]step{
		{"POST", "/upgrade", `{"version": "v0.1.0"}`, 400, "latest"},
		{"GET", "/health", "", 200, `"upgradeCount":0`},
		{"POST", "/upgrade", `{"version": "latest"}`, 200, "up to date"},
		{"GET", "/health", "", 200, `"upgradeCount":1`},
		{"GET", "/health", "", 200, `"status":"completed"`},
	})
}
