//go:build long

package clients

import (
	"testing"

	"agentdrive/bench/cluster"
)

// gvisorPods switches the installation to gVisor, while a sandbox under runc keeps running.
func gvisorPods(t *testing.T, k *kube, c *cluster.Cluster, image string) {
	needGVisor(t, "runsc", "containerd-shim-runsc-v1")
	upgrade := func(flags string) {
		k.sh(t, helmInstall+flags+`; kubectl -n storage rollout status deployment/ad-controlplane --timeout=3m`, image)
		k.leader(t)
	}
	do(t, c, "drive", "create", "both")
	do(t, c, "volume", "create", "kept", "--size", "32M")
	do(t, c, "sandbox", "create", "runc", "--image", "busybox", "--memory", "256", "--drive", "both=/d")
	upgrade(` --set workloads.runtimeClass=sandboxed,workloads.gvisor=true,workloads.pools=null`)
	defer upgrade("")

	do(t, c, "sandbox", "create", "runsc", "--image", "busybox", "--memory", "256", "--drive", "both=/tmp/d", "--volume", "kept=/v")
	wantOutput(t, c, "runsc", "grep -c gvisor /proc/version", "1")
	wantOutput(t, c, "runsc", "echo volume >/v/f; echo runsc >/tmp/d/f", "")
	wantOutput(t, c, "runc", "cat /d/f; echo changed >/d/f", "runsc")
	wantOutput(t, c, "runsc", "cat /tmp/d/f", "changed")
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	mounts := b.env["BL_RUN_URL"] + "/default/sandboxes/runsc/drives/mount"
	b.ask("POST", mounts, `{"driveName": "both", "mountPath": "/later"}`, nil)
	wantOutput(t, c, "runsc", "cat /later/f", "changed")
	b.ask("DELETE", mounts+"/later", "", nil)
	wantOutput(t, c, "runsc", "test -e /later/f || echo gone", "gone")
	do(t, c, "sandbox", "delete", "runsc")
	do(t, c, "sandbox", "create", "runsc", "--image", "busybox", "--memory", "256", "--volume", "kept=/v")
	wantOutput(t, c, "runsc", "cat /v/f", "volume")
	do(t, c, "sandbox", "delete", "runsc")

	// A task's command waits for its drive.
	do(t, c, "deploy", projectDir(t, map[string]string{
		"Dockerfile":  "FROM busybox\nCMD cp /d/f /d/copy",
		"blaxel.toml": "type = 'job'\nname = 'copy'\nruntime = {memory = 256}\ndrives = [{name = 'both', mountPath = '/d'}]",
	}))
	b.ask("POST", b.env["BL_API_URL"]+"/jobs/copy/executions", `{"tasks": [{}]}`, nil)
	k.until(t, `"$1" job executions copy | grep '1 of 1 tasks succeeded'`, c.Bin())
	wantOutput(t, c, "runc", "cat /d/copy", "changed")
	do(t, c, "job", "delete", "copy")
	do(t, c, "sandbox", "delete", "runc")
}
