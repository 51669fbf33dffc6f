package fuseclient_test

import (
	"os/exec"
	"testing"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// keptInodes is a Backend whose kernel keeps the inodes of released leases, as it does after an election.
type keptInodes struct{ *fuseclient.Client }

func (c keptInodes) Attach(n kernel.Notifier) { c.Client.Attach(struct{ kernel.Notifier }{n}) }

// The kernel compares only size and mtime, and `cp -p` can keep both.
func TestPagesOfAReleasedLease(t *testing.T) {
	need.Time(t)
	need.FUSE(t)
	need.Admin(t)
	c, tree := newModelTree(t, meta.ClusterV6)
	writer := c.open("writer", "demo", "/sub")
	ino := create(t, writer, tree.dirs[0], "file").Ino
	client, dir := c.open("reader", "demo", "/sub"), t.TempDir()
	mount, err := kernel.New(keptInodes{client}, kernel.Config{Dir: dir, Root: client.RootIno(), AllowOther: true})
	if err != nil {
		t.Fatal(err)
	}
	defer mount.Abort()
	writeAndRead := func(text string) {
		t.Helper()
		do[*meta.AttrResult](t, writer, core.WriteFile{Ino: ino, Data: []byte(text)})
		do[*meta.AttrResult](t, writer, &meta.SetAttr{Ino: ino, Set: meta.SetMtime, Mtime: 1})
		do[*meta.EmptyResult](t, writer, core.SyncAll{})
		if got, err := exec.Command("cat", dir+"/file").CombinedOutput(); err != nil || string(got) != text {
			t.Fatalf("read %q after writing %q: %v", got, text, err)
		}
	}
	writeAndRead("old")
	for deadline := time.Now().Add(time.Minute); client.Stats().ReadLeases > 0; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("leases remain: %+v", client.Stats())
		}
		client.DropCaches() // leases stay until the kernel's cache timeouts have expired
	}
	writeAndRead("new")
}
