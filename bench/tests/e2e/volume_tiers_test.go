package e2e

import (
	"encoding/json"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// checkVolumeTiers sets a policy on a new volume, and returns where its 2 MiB are afterwards.
func checkVolumeTiers(t *testing.T, c *cluster.Cluster, policy ...string) tierBytes {
	v := &testVolume{t: t, c: c, name: "cold"}
	v.do("create", "--size", "8MiB")
	defer v.do("delete")
	device := v.attach("--raw").Device
	must(t, "/", "qemu-io", "-f", "raw", "-c", "write -P 7 0 2M", device)
	v.fails("needs --erasure or --tier", "set")
	v.fails("active chunk servers", "set", "--erasure", "16+4")
	v.do("detach")
	if shown := v.do("set", append(policy, "--cold-after", "1s")...); !strings.Contains(shown, policy[1]+" after 1s") {
		t.Errorf("the policy is not shown:\n%s", shown)
	}
	var info struct{ Tiers tierBytes }
	c.Eventually("conversion of the volume", func() bool {
		check(t, json.Unmarshal([]byte(v.do("get", "--json")), &info))
		return info.Tiers != tierBytes{} && info.Tiers.Replicated == 0
	})
	v.examine("qemu-io", "-rf", "raw", "-c", "read -P 7 0 2M")
	return info.Tiers
}
