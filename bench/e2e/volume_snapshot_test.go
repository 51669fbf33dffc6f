package e2e

import (
	"strings"
	"testing"
)

func (v *testVolume) fork(name string, args ...string) *testVolume {
	v.t.Helper()
	v.do("fork", append([]string{name}, args...)...)
	fork := &testVolume{t: v.t, c: v.c, name: name, dir: v.c.Root + "/m/" + name}
	v.t.Cleanup(func() { fork.run("detach", "--force") })
	return fork
}

func volumeSnapshots(t *testing.T, v *testVolume) {
	v.attach(v.dir)
	write(t, v.dir+"/file", "not synced")
	if out := v.elsewhere().do("snapshot", "one"); !strings.Contains(out, "frozen") {
		t.Error(out)
	}
	v.fails("agentdrive volume delete snapshots@one", "snapshot", "one")
	v.fails("detach it first", "rollback", "--at", "one")
	v.fails("has no snapshot", "fork", "never", "--at", "two")
	write(t, v.dir+"/file", "later")
	live := v.fork("live")
	v.do("detach")
	v.do("resize", "--size", "128MiB")
	v.attach(v.dir)
	v.do("detach")
	old := v.fork("old", "--at", "one")
	if out := old.do("get"); !strings.Contains(out, "snapshots@one") || !strings.Contains(out, "64") {
		t.Error(out)
	}
	v.do("rollback", "--at", "one")
	v.attach(v.dir)
	v.expect("file", "not synced")
	v.do("detach")
	v.fsck()
	if r := v.c.Run("volume", "delete", "snapshots@one"); r.Code != 0 || strings.Contains(v.do("snapshots"), "one") {
		t.Error(r)
	}
	v.do("delete")
	for fork, want := range map[*testVolume]string{live: "later", old: "not synced"} {
		fork.fsck()
		fork.attach(fork.dir)
		fork.expect("file", want)
	}
}
