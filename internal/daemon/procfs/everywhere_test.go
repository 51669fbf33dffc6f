//go:build linux

package procfs_test

import (
	"os/exec"
	"testing"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

// A mount in another namespace is seen.
func TestEverywhere(t *testing.T) {
	need.Admin(t)
	need.Linux(t, 6, 12)
	dir := t.TempDir()
	cmd := exec.Command("unshare", "-m", "sh", "-c",
		`mount -t tmpfs -o mode=700 elsewhere "$0" && mkdir "$0/in" && mount --bind "$0/in" "$0/in" && echo ready && read end`, dir)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := in.Close(); err != nil {
			t.Error(err)
		}
		_ = cmd.Wait() // read found the end of its input
	}()
	if n, _ := out.Read(make([]byte, 10)); n == 0 {
		t.Fatal("the child has not mounted")
	}
	var e procfs.Everywhere
	found := map[string]procfs.Placed{}
	err = e.Each(func(space, id uint64) {
		m, err := e.Stat(space, id)
		if err != nil && !errs.Is(err, errs.NotExist) { // other programs unmount meanwhile
			t.Errorf("mount %d of %d: %v", id, space, err)
		}
		found[m.Dir] = m
	})
	if err != nil {
		t.Fatal(err)
	}
	outer, inner := found[dir], found[dir+"/in"]
	if _, ok := found["/proc"]; !ok || outer.Root != "/" || inner.Root != "/in" || inner.Device != outer.Device || outer.Device == "" {
		t.Errorf("%+v, %+v", outer, inner)
	}
}

func BenchmarkEverywhere(b *testing.B) {
	var e procfs.Everywhere
	for b.Loop() {
		n := 0
		if err := e.Each(func(uint64, uint64) { n++ }); err != nil {
			b.Fatal(err)
		}
	}
}
