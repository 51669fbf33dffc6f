package consensus

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"path"
	"testing"

	"github.com/hashicorp/raft-wal/types"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/fakedisk"
)

const (
	testLogDir  = "/log"
	testLogSize = 64 << 10
)

func newLogFiles(t *testing.T, fs disk.FS) *logFiles {
	t.Helper()
	if err := errors.Join(fs.MkdirAll(testLogDir, 0o755), fs.SyncDir("/")); err != nil {
		t.Fatal(err)
	}
	return &logFiles{fs: fs, size: testLogSize, log: slog.New(slog.DiscardHandler)}
}

func createSegment(t *testing.T, v *logFiles, name string) types.WritableFile {
	t.Helper()
	f, err := v.Create(testLogDir, name, testLogSize)
	if err != nil {
		t.Fatal(err)
	}
	content := make([]byte, testLogSize+1)
	if n, _ := f.ReadAt(content, 0); n != testLogSize || !bytes.Equal(content[:n], make([]byte, n)) {
		t.Fatalf("%s: %d bytes, or not all are zero", name, n)
	}
	return f
}

func appendSynced(t *testing.T, f types.WritableFile, p []byte, off int64) {
	t.Helper()
	if n, err := f.WriteAt(p, off); n != len(p) || err != nil {
		t.Fatalf("%d bytes: %v", n, err)
	}
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
}

func TestNextSegmentIsPrepared(t *testing.T) {
	fs := fakedisk.NewMem()
	v := newLogFiles(t, fs)
	f := createSegment(t, v, "1.wal")
	appendSynced(t, f, []byte("a"), 0)
	if v.spare != nil {
		t.Fatal("prepared at the first append")
	}
	appendSynced(t, f, []byte("b"), testLogSize/2+1)
	if v.spare == nil {
		t.Fatal("not prepared in the second half")
	}
	createSegment(t, v, "2.wal")
	if _, err := fs.Stat(path.Join(testLogDir, spareName)); !errs.Is(err, errs.NotExist) {
		t.Fatalf("the spare is still there: %v", err)
	}
}

// TestFailureToPrepareIsMadeUpFor: what fails in the background is tried again
// where it can be reported.
func TestFailureToPrepareIsMadeUpFor(t *testing.T) {
	fs := fakedisk.NewMem()
	v := newLogFiles(t, fs)
	f := createSegment(t, v, "1.wal")
	fs.SetCapacity(testLogSize + 100)
	appendSynced(t, f, []byte("b"), testLogSize/2+1)
	if _, err := v.Create(testLogDir, "2.wal", testLogSize); !errs.Is(err, errs.NoSpace) {
		t.Fatalf("%v, want no space", err)
	}
	appendSynced(t, f, []byte("c"), testLogSize-1)
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
}

// TestPowerCutLeavesNoEntriesInTheSpare: a segment whose new name is lost is a
// spare again, with entries in it; the next segment must be empty all the same,
// and a synced append must keep its file's name.
func TestPowerCutLeavesNoEntriesInTheSpare(t *testing.T) {
	asSpare := 0
	for seed := range uint64(60) {
		fs := fakedisk.NewMem()
		v := newLogFiles(t, fs)
		appendSynced(t, createSegment(t, v, "1.wal"), []byte("entry"), testLogSize-10)
		// The spare is made in the background, before or after that append syncs the directory. Half of the seeds make sure of its name.
		v.spare <- <-v.spare
		if seed < 30 {
			if err := fs.SyncDir(testLogDir); err != nil {
				t.Fatal(err)
			}
		}
		f := createSegment(t, v, "2.wal")
		if _, err := f.WriteAt([]byte("torn"), 0); err != nil {
			t.Fatal(err)
		}
		if seed%2 == 0 {
			if err := f.(*segmentFile).File.Sync(); err != nil { // the power fails before the name is synced
				t.Fatal(err)
			}
		} else if err := f.Sync(); err != nil {
			t.Fatal(err)
		}
		fs = fs.CrashClone(rand.New(rand.NewPCG(seed, 1)))
		v = newLogFiles(t, fs)
		g, err := v.OpenWriter(testLogDir, "2.wal")
		if seed%2 == 1 && err != nil {
			t.Fatalf("seed %d: a synced append is gone: %v", seed, err)
		}
		if err != nil {
			if _, err := fs.Stat(path.Join(testLogDir, spareName)); err == nil {
				asSpare++
			}
			g = createSegment(t, v, "2.wal")
		}
		appendSynced(t, g, []byte("entry"), testLogSize-10)
		createSegment(t, v, "3.wal")
	}
	if asSpare == 0 {
		t.Error("no seed lost the new name of a spare")
	}
}

// heldRemovals is a filesystem whose removals wait for a signal.
type heldRemovals struct {
	disk.FS
	released chan struct{}
}

func (fs heldRemovals) Remove(name string) error {
	<-fs.released
	return fs.FS.Remove(name)
}

func TestDeletingASegmentHoldsUpNoAppend(t *testing.T) {
	fs := heldRemovals{fakedisk.NewMem(), make(chan struct{})}
	v := newLogFiles(t, fs)
	createSegment(t, v, "1.wal")
	if err := v.Delete(testLogDir, "1.wal"); err != nil {
		t.Fatal(err)
	}
	appendSynced(t, createSegment(t, v, "2.wal"), []byte("a"), 0)
	close(fs.released)
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := fs.Stat(path.Join(testLogDir, "1.wal")); !errs.Is(err, errs.NotExist) {
		t.Errorf("the segment is still there after Close: %v", err)
	}
}
