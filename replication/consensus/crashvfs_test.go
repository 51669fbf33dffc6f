package consensus

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft-wal/types"

	"agentdrive/internal/testing/powercut"
)

var errPower = errors.New("power is off")

// crashVFS is the log's filesystem and metadata in memory. It knows what was synced, and
// cut loses, keeps or tears everything else sector by sector.
type crashVFS struct {
	mu    sync.Mutex // guards everything, files included
	files map[string]*crashFile
	off   bool

	// The metadata, durable when a call returns.
	state  types.PersistentState
	stable map[string][]byte
}

type crashFile struct {
	v      *crashVFS
	data   []byte
	synced []byte
	dirty  [][2]int64 // ranges written since the last sync
	ever   bool       // synced once, which includes its name
}

const sector = 512

func newCrashVFS() *crashVFS {
	return &crashVFS{files: map[string]*crashFile{}, stable: map[string][]byte{}}
}

func (v *crashVFS) Load(string) (types.PersistentState, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return cloneState(v.state), nil
}

func cloneState(s types.PersistentState) types.PersistentState {
	s.Segments = slices.Clone(s.Segments)
	return s
}

func (v *crashVFS) CommitState(s types.PersistentState) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.off {
		return errPower
	}
	v.state = cloneState(s)
	return nil
}

func (v *crashVFS) GetStable(key []byte) ([]byte, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.stable[string(key)], nil
}

func (v *crashVFS) SetStable(key, val []byte) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.off { // the library panics on an error here
		v.stable[string(key)] = slices.Clone(val)
	}
	return nil
}

func (v *crashVFS) Close() error { return nil }

// cut turns the power off: the old VFS fails from now on, the new one has
// what the disk kept.
func (v *crashVFS) cut(r *rand.Rand) *crashVFS {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.off = true
	n := newCrashVFS()
	n.state, n.stable = cloneState(v.state), maps.Clone(v.stable)
	for name, f := range v.files {
		if !f.ever && r.IntN(2) == 0 {
			continue
		}
		img := make([]byte, len(f.data))
		copy(img, f.synced)
		for _, d := range f.dirty {
			for lo := d[0]; lo < d[1]; {
				hi := min(d[1], lo/sector*sector+sector)
				if r.IntN(2) == 0 {
					copy(img[lo:hi], f.data[lo:hi])
				}
				lo = hi
			}
		}
		n.files[name] = &crashFile{v: n, data: img, synced: slices.Clone(img), ever: true}
	}
	return n
}

func (v *crashVFS) ListDir(string) ([]string, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	var names []string
	for name := range v.files {
		names = append(names, name)
	}
	slices.Sort(names)
	return names, nil
}

func (v *crashVFS) Create(_, name string, size uint64) (types.WritableFile, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.off {
		return nil, errPower
	}
	if v.files[name] != nil {
		return nil, os.ErrExist
	}
	f := &crashFile{v: v, data: make([]byte, size), synced: make([]byte, size)}
	v.files[name] = f
	return f, nil
}

func (v *crashVFS) Delete(_, name string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.off {
		return errPower
	}
	delete(v.files, name)
	return nil
}

func (v *crashVFS) OpenReader(_, name string) (types.ReadableFile, error) { return v.open(name) }
func (v *crashVFS) OpenWriter(_, name string) (types.WritableFile, error) { return v.open(name) }

func (v *crashVFS) open(name string) (*crashFile, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f := v.files[name]
	if f == nil {
		return nil, os.ErrNotExist
	}
	return f, nil
}

func (f *crashFile) ReadAt(p []byte, off int64) (int, error) {
	f.v.mu.Lock()
	defer f.v.mu.Unlock()
	if off >= int64(len(f.data)) {
		return 0, io.EOF
	}
	n := copy(p, f.data[off:])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *crashFile) WriteAt(p []byte, off int64) (int, error) {
	f.v.mu.Lock()
	defer f.v.mu.Unlock()
	if f.v.off {
		return 0, errPower
	}
	end := off + int64(len(p))
	if grow := end - int64(len(f.data)); grow > 0 {
		f.data = append(f.data, make([]byte, grow)...)
	}
	copy(f.data[off:], p)
	f.dirty = append(f.dirty, [2]int64{off, end})
	return len(p), nil
}

func (f *crashFile) Sync() error {
	f.v.mu.Lock()
	defer f.v.mu.Unlock()
	if f.v.off {
		return errPower
	}
	if grow := len(f.data) - len(f.synced); grow > 0 {
		f.synced = append(f.synced, make([]byte, grow)...)
	}
	for _, d := range f.dirty {
		copy(f.synced[d[0]:d[1]], f.data[d[0]:d[1]])
	}
	f.dirty, f.ever = nil, true
	return nil
}

func (f *crashFile) Close() error { return nil }

// TestPowerCutLosesNothingAcknowledged cuts the power under load, several
// times in a row for each seed, with unsynced sectors lost and kept at
// random, and the state back at what it was at the start.
func TestPowerCutLosesNothingAcknowledged(t *testing.T) {
	t.Parallel()
	for seed := uint64(1); seed <= 5; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 9))
			dir, vfs := t.TempDir(), newCrashVFS()
			acked := uint64(0)
			for range 3 {
				dir, vfs, acked = powerCut(t, dir, vfs, acked, r)
			}
		})
	}
}

// powerCut opens the member, checks its counter, works and cuts. It returns
// the directory and the log's filesystem as they are after the cut, and how
// many increments were acknowledged.
func powerCut(t *testing.T, dir string, vfs *crashVFS, acked uint64, r *rand.Rand) (string, *crashVFS, uint64) {
	t.Helper()
	cfg, _ := singleConfig(dir)
	cfg.Tuning.Heartbeat = 20 * time.Millisecond
	cfg.Tuning.SegmentSize = 64 << 10 // many rotations
	cfg.Tuning.MemTable = 0           // nothing is flushed: recovery replays everything
	g, err := openWith(cfg, logSeams{vfs, vfs})
	if err != nil {
		t.Fatal(err)
	}
	waitLeading(t, g)
	found := counter(t, g, "k")
	if found < acked {
		t.Fatalf("%d increments acknowledged, %d found", acked, found)
	}
	after := powercut.Copy(t, dir) // the state as it is on disk

	var count atomic.Uint64
	count.Store(found)
	reached, target := make(chan struct{}), found+uint64(20+r.IntN(200))
	var wg sync.WaitGroup
	for range 4 {
		pad := strings.Repeat("x", 1+r.IntN(3000))
		wg.Go(func() {
			for {
				if _, _, err := g.Propose([]byte("add k " + pad)).Result(); err != nil {
					return // the power went off
				}
				if count.Add(1) == target {
					close(reached)
				}
			}
		})
	}
	<-reached
	acked = count.Load() // before the cut: all these must survive it
	left := vfs.cut(r)
	wg.Wait()
	if err := g.Shutdown(); err != nil {
		t.Logf("shutdown without power: %v", err)
	}
	return after, left, acked
}
