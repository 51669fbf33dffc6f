package mounter_test

import (
	"testing"

	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// The session ends under a writer, which always has changes buffered.
func TestUnmountReportsLostWritesOnce(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/data"))
	box.Must("exec 8>/mnt/data/f; (while echo line >&8; do :; done 2>/dev/null) & writer=$!")
	admin := c.dial()
	defer admin.Close()
	for ctx, exited := within(t), 0; exited == 0; _, exited = box.Run("kill -0 $writer") {
		box.Must("sleep 0.2")
		group, err := admin.Group(ctx, meta.GroupCall{Group: 1})
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range group.Sessions {
			if err := admin.Leader(ctx, 1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: s.ID}, &meta.Empty{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	box.Must("exec 8>&-; ls /mnt/data")
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/data"); !errs.Is(err, errs.IO) {
		t.Fatalf("the first unmount: %v, want EIO", err)
	}
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/data"); err != nil {
		t.Fatalf("the second unmount: %v", err)
	}
}
