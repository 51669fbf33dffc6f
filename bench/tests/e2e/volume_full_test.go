package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
	"agentdrive/volumes"
)

// A volume that has filled its cluster says so, and after a new attach it can free
// space.
func TestVolumeFillsCluster(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	small, image := t.TempDir(), filepath.Join(t.TempDir(), "image")
	must(t, "/", "mkfs.ext4", "-q", "-m", "0", image, "1G")
	must(t, "/", "mount", "-o", "loop", image, small)
	t.Cleanup(func() { must(t, "/", "umount", "-l", small) })
	c := cluster.New(t, cluster.Options{Bin: binary})
	check(t, os.Symlink(small, c.Data))
	c.Up()
	enlarge := fillDisk(t, small, 400<<20)
	v := newVolume(t, c, "thin", "8GiB")
	v.attach(v.dir)
	v.store("kept", "kept")
	must(t, v.dir, "bash", "-c", "touch victim-{1..500} && sync -f .")
	if _, err := appendSynced(v.dir+"/victim", 8<<20, 128); err == nil {
		t.Fatal("the cluster did not fill up")
	}
	v.awaitState(volumes.Failed, "writes were lost")
	v.fails("may be lost", "detach")
	if log := read(t, c.Data+"/logs/volumes.log"); strings.Contains(log, "close the file") || !strings.Contains(log, "detach") {
		t.Errorf("the log has the wrong advice:\n%s", log)
	}

	v.attach(v.dir)
	if _, err := appendSynced(v.dir+"/victim-log", 64<<10, 2000); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("new data in a full cluster: %v", err)
	}
	if keepsConnections() {
		c.Do("reload")
	}
	must(t, v.dir, "sh", "-c", "rm victim* && sync -f .")
	v.awaitState(volumes.Attached, "")
	c.Eventually("space freed by discard", func() bool { return v.used() < 32<<20 })
	enlarge() // sooner than the discarded blocks are deleted
	c.Eventually("room for new data", func() bool {
		_, err := appendSynced(v.dir+"/new", 1<<20, 8)
		return err == nil
	})
	v.do("detach")
	v.fsck()
	v.attach(v.dir)
	v.expect("kept", "kept")
	if left, _ := filepath.Glob(v.dir + "/victim*"); len(left) > 0 {
		t.Errorf("%d deleted files are back", len(left))
	}
}
