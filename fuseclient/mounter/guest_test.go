package mounter_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/chunkserver/chunktest"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// Open files continue with new tokens, also on a mount that has been detached.
func TestReplaceTokens(t *testing.T) {
	box, reader := nstest.Start(t), nstest.Start(t)
	c := newCluster(t)
	d, mc := c.daemon("idmap"), c.dial()
	defer mc.Close()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	token := func(drive string, id byte) string {
		info := c.drives[drive]
		s, err := capability.Sign(chunktest.Key, capability.Claims{ID: meta.TokenID{id}, Drive: info.ID, Group: info.Group, Path: "/sub"})
		check(err)
		return s
	}
	drives := []string{"demo", "other"}
	for _, drive := range drives {
		r := c.request(box, "box", drive, "/sub", "/mnt/"+drive)
		r.Token = token(drive, 1)
		mustMount(t, d, r)
	}
	box.Must("exec 3>/mnt/demo/f 4>/mnt/other/f; echo before >&3; echo before >&4")
	check(d.Unmount(within(t), "box", box.PID(), "/mnt/other"))

	check(d.Quiesce(within(t), false))
	if err := d.ReplaceTokens(within(t), []string{token("demo", 2)}); !errs.Is(err, errs.Refused) {
		t.Errorf("a mount got no token: %v", err)
	}
	check(d.ReplaceTokens(within(t), []string{token("other", 2), token("demo", 2)}))
	check(d.Resume(within(t)))
	for _, drive := range drives {
		if n, err := mc.Revoke(within(t), c.drives[drive], meta.Tokens{ID: meta.TokenID{1}}, 0); n != 0 || err != nil {
			t.Errorf("%d sessions had the old token: %v", n, err)
		}
		mustMount(t, d, c.request(reader, "reader", drive, "/sub", "/mnt/"+drive))
	}
	box.Must("echo after >&3 && echo after >&4")
	reader.Must(`test "$(cat /mnt/demo/f /mnt/other/f | xargs)" = "before after before after"`)

	// Events come again with the new token.
	need.Linux(t, 6, 12)
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	check(err)
	defer unix.Close(fd)
	_, err = unix.InotifyAddWatch(fd, fmt.Sprintf("/proc/%d/root/mnt/demo", box.PID()), unix.IN_MODIFY)
	check(err)
	for ctx, event := within(t), make([]byte, 4096); !bytes.Contains(event, []byte("page.js")); {
		reader.Must("echo new >/mnt/demo/page.js")
		check(retry.Sleep(ctx, 100*time.Millisecond))
		_, _ = unix.Read(fd, event) // there may be none yet
	}
}

// A guest that wakes after a key rotation cannot ask a server about the new key.
func TestOnlyAQuiescedMountTakesATokenOfAnUnconfirmedKey(t *testing.T) {
	box, c := nstest.Start(t), newCluster(t)
	d, drive := c.daemon("idmap"), c.drives["demo"]
	mustMount(t, d, c.request(box, "box", "demo", "/", "/mnt/demo"))
	token, err := capability.Sign(trust.New(), capability.Claims{Drive: drive.ID, Group: drive.Group, Path: "/"})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.ReplaceTokens(within(t), []string{token}); !errs.Is(err, errs.Refused) {
		t.Errorf("with a session: %v", err)
	}
	box.Must("echo kept >/mnt/demo/f")
	if err := d.Quiesce(within(t), false); err != nil {
		t.Fatal(err)
	}
	if err := d.ReplaceTokens(within(t), []string{token}); err != nil {
		t.Errorf("without a session: %v", err)
	}
	if err := d.Resume(within(t)); err != nil {
		t.Fatal(err)
	}
	box.Must("! cat /mnt/demo/f") // the servers do not know this key
}
