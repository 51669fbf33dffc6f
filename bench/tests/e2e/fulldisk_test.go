package e2e

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// appendSynced appends random pieces, each synced, until one fails or n are
// written. It returns what was acknowledged.
func appendSynced(name string, piece, n int) (stored []byte, err error) {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	buf := make([]byte, piece)
	for range n {
		rand.Read(buf)
		if _, err := f.Write(buf); err != nil {
			return stored, err
		}
		if err := f.Sync(); err != nil {
			return stored, err
		}
		stored = append(stored, buf...)
	}
	return stored, nil
}

// fillDisk takes all but leave bytes of a filesystem, as another program would.
func fillDisk(t *testing.T, dir string, leave int64) (undo func()) {
	t.Helper()
	f, err := os.CreateTemp(dir, "filler")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		t.Fatal(err)
	}
	size := int64(st.Bavail)*st.Bsize - leave
	if leave == 0 {
		size += 1 << 30 // ext4 keeps what it could allocate
	}
	if err := syscall.Fallocate(int(f.Fd()), 0, 0, max(size, 1)); err != nil && err != syscall.ENOSPC {
		t.Fatal(err)
	}
	return func() { must(t, "/", "rm", f.Name()) }
}

// upOnSmallDisk starts a cluster with the drive "demo", and returns the directory of its filesystem.
func upOnSmallDisk(t *testing.T, size string) (*cluster.Cluster, string) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	small, image := t.TempDir(), filepath.Join(t.TempDir(), "image")
	must(t, "/", "mkfs.ext4", "-q", "-m", "0", image, size)
	must(t, "/", "mount", "-o", "loop", image, small)
	t.Cleanup(func() { must(t, "/", "umount", "-l", small) })
	c := cluster.New(t, cluster.Options{Bin: binary})
	if err := os.Symlink(small, c.Data); err != nil {
		t.Fatal(err)
	}
	c.Up()
	c.WaitFor("healthy")
	c.Do("drive", "create", "demo")
	return c, small
}

func TestFullDisk(t *testing.T) {
	c, small := upOnSmallDisk(t, "1G")
	m := c.Mount("demo", "a")
	kept, err := appendSynced(m+"/kept", 100_000, 3)
	if err != nil {
		t.Fatal(err)
	}
	const victims = 10
	for i := range victims {
		write(t, fmt.Sprint(m, "/victim", i), "x")
	}
	untilFull := func(name string, piece int) []byte {
		t.Helper()
		stored, err := appendSynced(m+name, piece, 1<<30/piece)
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("%s after %d bytes: %v", name, len(stored), err)
		}
		t.Logf("%s: ENOSPC after %d bytes", name, len(stored))
		return stored
	}
	remove := func(name string) {
		t.Helper()
		must(t, "/", "rm", m+name)
		must(t, "/", "sync", m)
	}
	statusSays := func(text string) {
		t.Helper()
		c.Eventually("status says: "+text, func() bool { return strings.Contains(c.Run("status").Stdout, text) })
	}
	writable := func() {
		t.Helper()
		c.Eventually("writes work again", func() bool {
			_, err := appendSynced(m+"/again", 16_000, 10)
			return err == nil
		})
	}

	// The mount fills the disk with appends that are stored in the metadata.
	// The chunk server may still take 64 MiB for the segment that it is preparing.
	undo := fillDisk(t, small, 220<<20)
	stored := untilFull("/appends", 16_000)
	if got := read(t, c.Mount("demo", "b")+"/appends"); len(stored) == 0 || got != string(stored) {
		t.Fatalf("%d bytes were acknowledged, %d are there", len(stored), len(got))
	}
	remove("/appends")
	writable()
	undo()
	c.WaitFor("healthy")

	// Another program fills it, also across a crash.
	undo = fillDisk(t, small, 0)
	untilFull("/more", 16_000)
	remove("/victim0")
	statusSays("metaserver 1 is nearly out of disk space")
	undo()
	writable()
	c.WaitFor("healthy")
	c.KillAll()
	undo = fillDisk(t, small, 0)
	c.Up()
	remove("/victim1")

	// It takes the released reserve too: operations wait until space returns.
	// Servers that have just started free temporary files, so it may take several fillers and removals.
	undos, victim := []func(){undo}, 1
	done := make(chan error, 1)
	done <- nil
	c.Eventually("status says: its disk is full", func() bool {
		undos = append(undos, fillDisk(t, small, 0))
		select {
		case err := <-done:
			victim++
			if err != nil || victim == victims {
				t.Fatalf("after %d removals on a full disk: %v", victim, err)
			}
			name := fmt.Sprint(m, "/victim", victim)
			go func() { done <- errors.Join(try("/", "rm", name), try("/", "sync", m)) }()
		default:
		}
		return strings.Contains(c.Run("status").Stdout, "its disk is full")
	})
	for _, undo := range undos {
		undo()
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	writable()
	c.WaitFor("healthy")
	fresh := c.Mount("demo", "c")
	if left, _ := filepath.Glob(fresh + "/victim*"); len(left) != victims-victim-1 || !bytes.Equal([]byte(read(t, fresh+"/kept")), kept) {
		t.Errorf("the first file has changed, or removed files are back: %v", left)
	}

	// Blocks fill it. The cluster must start all the same, or nothing could be deleted.
	untilFull("/blocks", 4<<20)
	statusSays("OUT OF SPACE")
	c.Run("down") // reports the refused write
	c.Run("down")
	c.Up()
	last := c.Mount("demo", "d")

	// A write waits for the space that a truncation is about to free.
	noError(t, os.Truncate(last+"/blocks", 1))
	must(t, "/", "sync", last+"/blocks")
	if _, err := appendSynced(last+"/after", 4<<20, 1); err != nil {
		t.Errorf("a write after the truncation: %v", err)
	}
	must(t, last, "rm", "blocks")
}

// rewriteSynced writes a file of 8 MiB again and again, and returns its last content.
func rewriteSynced(name string, times int) (data []byte, err error) {
	f, err := os.Create(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data = make([]byte, 8<<20)
	for range times {
		rand.Read(data)
		if _, err := f.WriteAt(data, 0); err != nil {
			return nil, err
		}
		if err := f.Sync(); err != nil {
			return nil, err
		}
	}
	return data, nil
}

// A loop writes more than the chunk server can take, which is about 400 MiB. Neither it nor the writer of another drive may be refused.
func TestRewritingOneFileOnASmallDisk(t *testing.T) {
	c, _ := upOnSmallDisk(t, "1G")
	c.Do("drive", "create", "other")
	loop, other := c.Mount("demo", "a"), c.Mount("other", "b")
	var last []byte
	done := make(chan error, 1)
	go func() {
		var err error
		last, err = rewriteSynced(loop+"/file", 68)
		done <- err
	}()
	for tick := time.Tick(time.Second); len(done) == 0; <-tick {
		for _, piece := range []int{1000, 100_000} { // for the metadata, and for a block
			if _, err := appendSynced(other+"/log", piece, 1); err != nil {
				t.Errorf("an append of %d bytes: %v", piece, err)
			}
		}
	}
	noError(t, <-done)
	if read(t, c.Mount("demo", "c")+"/file") != string(last) {
		t.Error("the file lacks its last content")
	}
}

// Small commits fit into the metadata, but the index of the log needs a block.
func TestWALOnAFullDisk(t *testing.T) {
	cluster.Need(t, "python3")
	c, small := upOnSmallDisk(t, "1G")
	m := c.Mount("demo", "a")
	const script = `
import sqlite3, sys
db = sqlite3.connect("db", isolation_level=None)
db.executescript("pragma journal_mode=wal; create table t(x); pragma wal_checkpoint(truncate); pragma synchronous=full")
print("ready", flush=True)
for row in sys.stdin:
    db.execute("insert into t values (?)", (int(row),))
    print("committed", flush=True)
`
	server := exec.Command("python3", "-c", script)
	server.Dir, server.Stderr = m, os.Stderr
	in, inErr := server.StdinPipe()
	out, outErr := server.StdoutPipe()
	if err := errors.Join(inErr, outErr, server.Start()); err != nil {
		t.Fatal(err)
	}
	stop := sync.OnceValue(func() error { return errors.Join(in.Close(), server.Wait()) })
	defer stop()
	lines := bufio.NewScanner(out)
	commit := func(row int) {
		fmt.Fprintln(in, row)
		if !lines.Scan() {
			t.Fatalf("row %d was not committed", row)
		}
	}
	// A refusal fails the transactions that are running. So the index is published after each
	// transaction, before a timer can do that during the next.
	storeIndex := func() (stored bool) {
		must(t, m, "sh", "-c", ": <db-shm") // close(2) writes the mapping back
		return c.Run("sync", m).Code == 0
	}
	wantSum := func(sum int) {
		must(t, m, "python3", "-c", fmt.Sprintf("import sqlite3; assert sqlite3.connect('db').execute('select sum(x) from t').fetchone() == (%d,)", sum))
	}
	if !lines.Scan() || !storeIndex() {
		t.Fatal("the database was not created")
	}
	undo := fillDisk(t, small, 200<<20)
	if _, err := appendSynced(c.Mount("demo", "b")+"/filler", 100_000, 10_000); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("the disk does not fill: %v", err)
	}
	for _, row := range []int{1, 2, 4} {
		commit(row)
		if storeIndex() {
			t.Fatalf("the index was stored after row %d", row)
		}
		wantSum(2*row - 1)
		if storeIndex() {
			t.Fatalf("the rebuilt index was stored after row %d", row)
		}
	}
	undo()
	commit(8)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	wantSum(15)
}
