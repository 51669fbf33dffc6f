package mounter_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/testing/need"
)

func TestACLAndInotify(t *testing.T) {
	need.Linux(t, 6, 12)
	need.Programs(t, "setfacl")
	need.Time(t)
	a, b := nstest.Start(t), nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	r := c.request(a, "a", "demo", "/src", "/mnt/src")
	r.ACL, r.Inotify = true, true
	if err := c.daemon("inside").Mount(within(t), r); !strings.Contains(fmt.Sprint(err), "Linux 6.12") {
		t.Errorf("without id-mapped mounts: %v", err)
	}
	r.Inotify = false // events are the default
	mustMount(t, d, r)
	mustMount(t, d, c.request(b, "b", "demo", "/", "/mnt/all"))

	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	events := os.NewFile(uintptr(fd), "inotify")
	defer events.Close()
	if _, err := unix.InotifyAddWatch(fd, fmt.Sprintf("/proc/%d/root/mnt/src", a.PID()), unix.IN_MODIFY); err != nil {
		t.Fatal(err)
	}
	quiet := c.request(a, "a", "demo", "/src", "/mnt/quiet")
	quiet.NoInotify = true
	mustMount(t, d, quiet)
	quietFD, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(quietFD)
	if _, err := unix.InotifyAddWatch(quietFD, fmt.Sprintf("/proc/%d/root/mnt/quiet", a.PID()), unix.IN_MODIFY); err != nil {
		t.Fatal(err)
	}
	b.Must("echo new >/mnt/all/src/page.js")
	_ = events.SetDeadline(time.Now().Add(time.Minute)) // bounds a failure
	for event := make([]byte, 4096); !strings.Contains(string(event), "page.js"); {
		if _, err := events.Read(event); err != nil {
			t.Fatal(err)
		}
	}

	if got := a.Must("setfacl -d -m u:1234:r /mnt/src; touch /mnt/src/f; getfacl -pn /mnt/src/f"); !strings.Contains(got, "user:1234:r--") {
		t.Errorf("the inherited ACL: %s", got)
	}
	if _, code := b.Run("setfacl -m u:1234:r /mnt/all/src/page.js"); code == 0 {
		t.Error("a mount without the option has set an ACL")
	}
	if n, _ := unix.Read(quietFD, make([]byte, 4096)); n > 0 {
		t.Error("a mount with NoInotify has raised an event")
	}
	a.End()
	if err := d.Release(within(t), "a", a.PID()); err != nil {
		t.Errorf("the mount outlives its sandbox: %v", err)
	}
}
