package fuseclient_test

import (
	"fmt"
	"math"
	"os/exec"
	"strings"
	"testing"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func TestMountGivesMemoryBack(t *testing.T) {
	need.Time(t)
	need.FUSE(t)
	need.Admin(t)
	need.Linux(t, 6, 18)
	const files = 2500
	for name, test := range map[string]struct {
		shrink func(*fuseclient.Client)
		left   int
	}{
		"DropCaches":  {func(c *fuseclient.Client) { c.DropCaches() }, 2},
		"LimitMemory": {func(c *fuseclient.Client) { c.LimitMemory(core.Memory{Cache: 1, Writes: math.MaxInt}) }, 1100},
	} {
		t.Run(name, func(t *testing.T) {
			c, tree := newModelTree(t, meta.ClusterV6)
			writer, inos := c.open("writer", "demo", "/sub"), make([]meta.Ino, files)
			for i := range inos {
				inos[i] = create(t, writer, tree.dirs[0], fmt.Sprintf("n%04d", i)).Ino
			}
			client, dir := c.sharingHost(64<<20)("demo"), t.TempDir()
			mount, err := kernel.New(client, kernel.Config{Dir: dir, Root: client.RootIno(), AllowOther: true})
			if err != nil {
				t.Fatal(err)
			}
			defer mount.Abort()
			lines := make([]string, files)
			writeAndRead := func(text string, step int) {
				t.Helper()
				for i := 0; i < files; i += step {
					lines[i] = fmt.Sprintln(text, i)
					do[*meta.AttrResult](t, writer, core.WriteFile{Ino: inos[i], Data: []byte(lines[i])})
				}
				do[*meta.EmptyResult](t, writer, core.SyncAll{})
				writer.DropCaches() // or each read would wait for a recall
				if got, err := exec.Command("sh", "-c", `cat "$0"/n*`, dir).CombinedOutput(); err != nil || string(got) != strings.Join(lines, "") {
					t.Fatalf("wrong content after writing %q: %v", text, err)
				}
			}
			awaitRelease := func() {
				t.Helper()
				for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(100 * time.Millisecond) {
					test.shrink(client) // leases stay until the kernel's cache timeouts have expired
					if s := client.Stats(); max(s.ReadLeases+s.WriteLeases, s.Pins) <= test.left {
						return
					} else if time.Now().After(deadline) {
						t.Fatalf("more than %d leases or pins remain: %+v", test.left, s)
					}
				}
			}
			writeAndRead("old", 1)
			if s := client.Stats(); min(s.ReadLeases, s.Pins) < files {
				t.Fatalf("the files are not cached: %+v", s)
			}
			awaitRelease()
			writeAndRead("new", 10)
			awaitRelease()
		})
	}
}

// Shared pages ask the sessions of all readers, even of those in standby.
func TestMemoryCountsOnlyTheKernelsRequests(t *testing.T) {
	c, _ := newModelTree(t, meta.ClusterV6)
	client := c.open("a", "demo", "/sub")
	for _, unique := range []uint64{0, 2, 0} {
		if err := client.Do(kernel.NewCall(nil, unique), &meta.GetAttr{Ino: client.RootIno()}).Err; err != nil {
			t.Fatal(err)
		}
	}
	if _, requests := client.Memory(); requests != 1 {
		t.Errorf("%d requests, want 1", requests)
	}
}
