package mounter_test

import (
	"testing"

	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/metaserver/meta"
)

func TestSnapshotInSandbox(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d, mc := c.daemon("idmap"), c.dial()
	defer mc.Close()
	mustMount(t, d, c.request(box, "s", "demo", "/sub", "/mnt/live"))
	box.Must("cd /mnt/live && seq 300000 >f && cp f copy")
	if _, err := mc.CreateSnapshot(within(t), "demo", "one", ""); err != nil {
		t.Fatal(err)
	}
	var info meta.DriveInfo
	if err := mc.Leader(within(t), 0, meta.CallFindDrive, &meta.DriveCall{Name: "demo@one"}, &info); err != nil {
		t.Fatal(err)
	}
	c.drives["demo@one"] = info
	mustMount(t, d, c.request(box, "s", "demo@one", "/sub", "/mnt/old"))
	box.Must("rm /mnt/live/copy && cmp /mnt/live/f /mnt/old/copy && grep ' /mnt/old [^ ]* ro,' /proc/self/mounts")
	if err := mc.DeleteSnapshot(within(t), "demo", "one", true); err != nil {
		t.Fatal(err)
	}
	box.Must("while cat /mnt/old/copy >/dev/null 2>&1; do sleep 0.01; done")
}
