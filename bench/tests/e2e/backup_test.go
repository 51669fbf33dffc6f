package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// A one-node cluster is backed up while it is being written, and restored into
// three nodes that run beside it.
func TestBackupAndRestore(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "setfattr")
	need.Loop(t)
	c := start(t, 1)
	a := c.Mount("demo", "a")
	must(t, a, "sh", "-ec", `mkdir -p d/e; head -c 9000000 /dev/urandom >d/big; echo small >d/e/small; ln d/big d/link
		ln -s ../big d/e/symlink; truncate -s 50M d/sparse; setfattr -n user.k -v v d/big; chown 12:34 d/e/small; chmod 640 d/big`)
	c.Do("sync", a)
	c.Do("drive", "set", "demo", "--max-files", "1000000")
	volume := newVolume(t, c, "db", "16MiB")
	volume.attach(volume.dir)
	volume.store("table", "older rows")
	volume.do("snapshot", "s")
	volume.store("table", "rows")
	c.Do("volume", "create", "blank", "--size", "8MiB")
	c.Do("volume", "create", "raw", "--size", "8MiB")
	c.Do("volume", "attach", "raw", "--raw")
	c.Do("volume", "detach", "raw")

	// Each file is renamed into place before the next is begun, so a consistent
	// backup has the first n files complete.
	content := func(i int) string { return strings.Repeat(fmt.Sprintln(i), 20000) }
	write(t, a+"/busy/0", content(0))
	c.Do("sync", a)
	var stop atomic.Bool
	stopped := make(chan error, 1)
	go func() {
		var err error
		for i := 1; i < 1000 && err == nil && !stop.Load(); i++ {
			err = try(a, "sh", "-c", fmt.Sprintf("yes %d | head -n 20000 >tmp && sync tmp && mv tmp busy/%[1]d", i))
		}
		stopped <- err
	}()
	dest := filepath.Join(c.Root, "backup")
	c.Do("backup", dest)
	c.Do("fsck")
	stop.Store(true)
	if err := <-stopped; err != nil {
		t.Fatal(err)
	}

	restored := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3, NoRespawn: true})
	restored.Do("restore", dest)
	b := restored.Mount("demo", "b")
	const describe = `find d -printf '%p %i %m %n %U %G %s %T@ %C@ %l\n' | sort; md5sum d/big d/sparse d/e/small; getfattr -d d/big`
	if got, want := must(t, b, "sh", "-ec", describe), must(t, a, "sh", "-ec", describe); got != want {
		t.Errorf("restored:\n%s\noriginal:\n%s", got, want)
	}
	files, err := os.ReadDir(b + "/busy")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for i := range files {
		if read(t, fmt.Sprint(b, "/busy/", i)) != content(i) {
			t.Errorf("file %d of %d differs", i, len(files))
		}
	}
	if out := restored.Do("drive", "get", "demo", "--json"); !strings.Contains(out, ":1000000") {
		t.Errorf("the quota is gone: %s", out)
	}
	copied := &testVolume{t: t, c: restored, name: "db", dir: restored.Root + "/m/db"}
	t.Cleanup(func() { copied.run("detach", "--force") })
	copied.attach(copied.dir)
	copied.expect("table", "rows")
	copied.do("detach")
	volume.store("table", "the original is still attached")
	restoreOneVolume(t, volume, dest)
	volume.do("detach")

	write(t, b+"/d/e/small", "changed")
	if got := read(t, a+"/d/e/small"); got != "small\n" {
		t.Errorf("the original changed to %q", got)
	}
	restored.WaitFor("healthy")
	restored.Do("fsck")
	restored.Kill(restored.Server(cluster.Chunk, 2))
	if r := restored.Run("fsck", "--quick"); r.Code != 1 || !strings.Contains(r.Stdout, "unchecked: chunk server 2") {
		t.Errorf("fsck with a server down: %v", r)
	}
	t.Run("damaged backup", func(t *testing.T) { restoreDamaged(t, dest) })

	broken := []string{"restore", dest, "--volume", "db", "--to", "broken"}
	wantFailure(t, c.Run(broken...), "add --skip-damaged")
	wantFailure(t, c.Run("volume", "get", "broken"), "not found")
	wantFailure(t, c.Run(append(broken, "--skip-damaged")...), "restored with zeros")
}

// A cluster is not healthy while its restore is incomplete, nor for a moment after a
// restore that left blocks out.
func restoreDamaged(t *testing.T, backup string) {
	blocks, _ := filepath.Glob(backup + "/blocks/*/*")
	if len(blocks) == 0 {
		t.Fatal("the backup has no blocks")
	}
	for _, block := range blocks {
		write(t, block, "damaged")
	}
	c := cluster.Start(t, cluster.Options{Bin: binary})
	wantDegraded := func(cause string) {
		t.Helper()
		r := c.Run("status")
		if r.Code == 0 || !strings.HasPrefix(r.Stdout, "DEGRADED") || !strings.Contains(r.Stdout, cause) {
			t.Errorf("want a degraded status with %q: %v", cause, r)
		}
	}
	wantFailure(t, c.Run("restore", backup, "--verify-only"), "volume default/db ")
	wantFailure(t, c.Run("restore", backup), "add --skip-damaged")
	wantDegraded("is incomplete")

	wantFailure(t, c.Run("restore", backup, "--skip-damaged"), "without its damaged blocks")
	wantDegraded("blocks") // they are being checked, or already known to be lost
	c.Eventually("a report of the lost blocks", func() bool {
		return strings.Contains(c.Run("status").Stdout, "without an intact copy")
	})
}

// restoreOneVolume restores volumes beside the attached original.
func restoreOneVolume(t *testing.T, original *testVolume, dest string) {
	c := original.c
	restore := func(args ...string) []string { return append([]string{"restore", dest, "--volume"}, args...) }
	wantFailure(t, c.Run(restore("db")...), "another name with --to")
	wantFailure(t, c.Run(restore("db", "--existing", "overwrite")...), "never changes an existing volume")
	wantFailure(t, c.Run(restore("absent")...), "blank, db, raw")
	wantFailure(t, c.Run(restore("db@absent", "--to", "unmade")...), "has no snapshot")
	for source, want := range map[string]string{"db": "rows", "db@s": "older rows"} {
		c.Do(restore(source, "--to", "copy")...)
		copied := &testVolume{t: t, c: c, name: "copy", dir: c.Root + "/m/copy"}
		t.Cleanup(func() { copied.run("detach", "--force") })
		copied.attach(copied.dir)
		copied.expect("table", want)
		copied.do("detach")
		copied.do("delete")
	}
	for name, want := range map[string]string{"blank": `"raw_written":false`, "raw": `"raw_written":true`} {
		c.Do("volume", "delete", name)
		c.Do(restore(name)...)
		if out := c.Do("volume", "get", name, "--json"); !strings.Contains(out, want) {
			t.Errorf("want %s: %s", want, out)
		}
	}
	original.expect("table", "the original is still attached")
}
