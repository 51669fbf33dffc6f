//go:build long

package e2e

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"

	"agentdrive/bench/cluster"
	"agentdrive/metaserver/backup"
)

func runBackup(t *testing.T, c *cluster.Cluster, dest string) (result backup.Result) {
	t.Helper()
	if err := json.Unmarshal([]byte(c.Do("backup", dest, "--json")), &result); err != nil {
		t.Fatal(err)
	}
	return result
}

func TestBackupToS3(t *testing.T) {
	cluster.Need(t)
	s3 := startMinIO(t)
	c := cluster.Start(t, cluster.Options{Bin: binary, Groups: 2})
	const dest = "S3://backups/with space/"
	mounts := map[string]string{}
	for i, drive := range []string{"one", "two"} {
		c.Do("drive", "create", drive)
		mounts[drive] = c.Mount(drive, drive)
		must(t, mounts[drive], "sh", "-c", "head -c 8M /dev/urandom >file && sync file")
		if r := runBackup(t, c, dest); r.CopiedBytes != 8<<20 || r.Bytes != uint64(i+1)<<23 {
			t.Errorf("backup %d: %+v", i+1, r)
		}
	}
	wantFailure(t, start(t, 1).Run("restore", dest), "--groups 2")
	restored := cluster.Start(t, cluster.Options{Bin: binary, Groups: 2})
	restored.Do("restore", dest)
	for drive, dir := range mounts {
		must(t, dir, "cmp", "file", restored.Mount(drive, drive)+"/file")
	}
	restored.Do("fsck")

	block := s3.objects("with space/blocks/")[0]
	if _, err := s3.PutObject(t.Context(), "backups", block.Key, bytes.NewReader(make([]byte, block.Size)), block.Size, minio.PutObjectOptions{}); err != nil {
		t.Fatal(err)
	}
	wantFailure(t, c.Run("restore", dest, "--verify-only"), "fails its checksum")
	c.Do("backup", dest, "--verify")
	c.Do("restore", dest, "--verify-only")

	c.Do("drive", "set", "two", "--tier", "s3://backups/tier", "--tier-after", "1s")
	c.Eventually("tiered blocks", func() bool { return strings.Contains(c.Do("drive", "get", "two", "--json"), `"s3_bytes":8388608`) })
	c.Do("backup", "s3://backups/of tiers")
	c.Do("umount", mounts["one"])
	c.Do("drive", "delete", "one")
	c.Eventually("a backup without the deleted drive", func() bool { return runBackup(t, c, dest).Bytes == 8<<20 })
	last := runBackup(t, c, dest)
	c.Do("backup", "prune", dest, "--keep-daily", "1")
	if n := len(s3.objects("with space/blocks/")); n != int(last.Blocks) {
		t.Errorf("%d blocks are left, want %d", n, last.Blocks)
	}
	for drive, from := range map[string]string{"pruned": dest, "tiered": "s3://backups/of tiers"} {
		c.Do("restore", from, "--drive", "two", "--to", drive)
		must(t, mounts["two"], "cmp", "file", c.Mount(drive, drive)+"/file")
	}

	wantFailure(t, c.Run("backup", "s3://absent"), "create the bucket")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	wantFailure(t, c.Run("backup", dest), "check the credentials")
	s3.stop()
	wantFailure(t, c.Run("backup", dest), "connection refused")
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	wantFailure(t, c.Run("backup", dest), "no S3 credentials")
}

// killWhen starts a command on the cluster and kills it once condition holds.
func killWhen(t *testing.T, c *cluster.Cluster, condition func() bool, args ...string) {
	t.Helper()
	cmd := exec.Command(binary, append(args, "--data", c.Data)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	c.Eventually("the moment to kill "+args[0], condition)
}

func TestBackupThroughFailures(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3, NoRespawn: true})
	c.Do("drive", "create", "demo")
	a := c.Mount("demo", "a")
	must(t, a, "sh", "-c", "head -c 64M /dev/urandom >file && seq 5000 | xargs touch")
	c.Do("sync", a)

	dest := t.TempDir()
	must(t, "/", "mount", "-t", "tmpfs", "-o", "size=24M", "tmpfs", dest)
	t.Cleanup(func() { must(t, "/", "umount", dest) })
	wantFailure(t, c.Run("backup", dest), "no space left")
	wantFailure(t, c.Run("restore", dest), "no complete backup")
	must(t, "/", "mount", "-o", "remount,size=200M", dest)

	c.Kill(c.Leader())
	c.Kill(c.Server(cluster.Chunk, 1))
	if r := runBackup(t, c, dest); r.CopiedBytes == 0 || r.CopiedBytes >= r.Bytes {
		t.Errorf("the blocks of the failed backup were not reused: %+v", r)
	}

	// A FIFO in place of a block stops the restore halfway.
	blocks, _ := filepath.Glob(dest + "/blocks/*/*")
	block := blocks[len(blocks)-1]
	must(t, "/", "sh", "-c", `mv "$0" "$0.saved" && mkfifo "$0"`, block)
	restored := cluster.Start(t, cluster.Options{Bin: binary})
	blocked := func() bool {
		fifo, err := os.OpenFile(block, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		if err == nil {
			t.Cleanup(func() { fifo.Close() })
		}
		return err == nil
	}
	killWhen(t, restored, blocked, "restore", dest)
	killWhen(t, c, blocked, "restore", dest, "--drive", "demo", "--to", "copy")
	must(t, "/", "mv", block+".saved", block)
	wantFailure(t, restored.Run("fsck"), "incomplete")
	restored.KillAll()
	restored.Up()
	restored.Do("restore", dest)
	b := restored.Mount("demo", "b")
	must(t, a, "cmp", "file", b+"/file")
	if out := restored.Do("fsck", "--json"); !strings.Contains(out, `"files":5002,`) {
		t.Error(out)
	}
	c.Do("restore", dest, "--drive", "demo", "--to", "copy")
	wantText(t, "a drive whose restore was killed", describeRestored(t, c.Mount("copy", "copy")), describeRestored(t, a))

	runBackup(t, c, dest)
	must(t, dest, "sh", "-c", "! cat /dev/zero >filler")
	if out := c.Do("backup", "prune", dest, "--keep", "1"); !strings.Contains(out, "removed 2 backups") {
		t.Errorf("a prune of a full disk: %s", out)
	}
}
