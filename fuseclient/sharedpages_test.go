package fuseclient_test

import (
	"crypto/rand"
	"log/slog"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/obs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// compactedClient behaves as if compaction moved a file's data between any two calls of ContentID.
type compactedClient struct {
	*fuseclient.Client
	notifier kernel.Notifier
	reads    atomic.Int32
}

func (c *compactedClient) Attach(n kernel.Notifier) {
	c.notifier = n
	c.Client.Attach(n)
}

func (c *compactedClient) ContentID(<-chan struct{}, *meta.Attr) (string, error) {
	return rand.Text(), nil
}

func (c *compactedClient) ReadData(call *kernel.Call, plan *core.FilePlan, dst []byte) (int, error) {
	c.reads.Add(1)
	return c.Client.ReadData(call, plan, dst)
}

// Such a file has another time and other blocks, like one that was overwritten.
func TestSharedPagesOfATouchedAndCompactedFile(t *testing.T) {
	need.Time(t)
	need.Admin(t)
	need.Linux(t, 6, 12)
	need.Check(t, "FUSE passthrough", kernel.CheckSharedPages())
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, tree := newModelTree(t, meta.ClusterV6)
	check(c.admin().SetSharedPages(c.ctx(), "demo", true))
	other := c.open("other", "demo", "/sub")
	ino := tree.lookup(other, tree.dirs[0], "f0").Ino
	do[*meta.AttrResult](t, other, &meta.SetAttr{Ino: ino, Set: meta.SetSize, Size: meta.MinSharedSize})
	check(other.Sync(c.ctx()))
	pages, err := kernel.NewSharedPages(kernel.SharedPagesConfig{
		MinSize: meta.MinSharedSize, BeforeUse: func() error { return nil }, Metrics: obs.NewRegistry(), Logger: slog.Default(),
	})
	check(err)
	defer pages.Close()
	pages.Resume()
	mount := func(name string) (*compactedClient, string, func()) {
		client, dir := &compactedClient{Client: c.open(name, "demo", "/sub")}, t.TempDir()
		m, err := kernel.New(client, kernel.Config{Dir: dir, Root: client.RootIno(), AllowOther: true, SharedPages: pages, Workspace: "team"})
		check(err)
		return client, dir, func() { m.Abort() }
	}
	client, dir, abort := mount("a")
	defer abort()
	later, laterDir, abortLater := mount("b")
	defer abortLater()

	holder := exec.Command("sh", "-c", `exec 3<"$0/f0"; echo; exec sleep 1000`, dir)
	holder.Stderr = os.Stderr
	opened, err := holder.StdoutPipe()
	check(err)
	check(holder.Start())
	defer holder.Wait()
	defer holder.Process.Kill()
	_, err = opened.Read(make([]byte, 1))
	check(err)
	check(exec.Command("cat", dir+"/f0").Run())
	check(exec.Command("cat", laterDir+"/f0").Run())
	if first, second := client.reads.Load(), later.reads.Load(); first == 0 || second > 0 {
		t.Errorf("the mounts have made %d and %d reads, but the second should use the pages of the first", first, second)
	}
	for where, touch := range map[string]func(){
		"here":      func() { check(exec.Command("touch", "-h", dir+"/f0").Run()) },
		"elsewhere": func() { do[*meta.AttrResult](t, other, &meta.SetAttr{Ino: ino, Set: meta.SetMtime, Mtime: 1}) },
	} {
		leaseEnded := make(chan struct{})
		client.notifier.Invalidate([]core.Inval{{Ino: ino}}, func() { close(leaseEnded) })
		<-leaseEnded // as after a restart of the daemon
		touch()
		if out, err := exec.Command("head", "-c1", dir+"/f0").CombinedOutput(); err != nil || string(out) != tree.files[tree.dirs[0]]["f0"][:1] {
			t.Fatalf("after a touch %s: %q, %v", where, out, err)
		}
	}
}
