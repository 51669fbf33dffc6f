package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/tree"
)

// hookedStore calls before ahead of each change, which fails if that does.
type hookedStore struct {
	dirStore
	before func(name string) error
}

func (s hookedStore) put(ctx context.Context, name string, r io.Reader, size int64) (objectInfo, error) {
	if err := s.before(name); err != nil {
		return objectInfo{}, err
	}
	return s.dirStore.put(ctx, name, r, size)
}

func (s hookedStore) remove(ctx context.Context, name string) error {
	if err := s.before(name); err != nil {
		return err
	}
	return s.dirStore.remove(ctx, name)
}

// shelf is a destination whose backups have blocks, but no real metadata.
type shelf struct {
	*Repository
	t     *testing.T
	dir   dirStore
	codec codec
	day   time.Time
}

// newShelf has a backup of blocks 1 and 2, and a later one of 2 and 3.
func newShelf(t *testing.T) *shelf {
	r, store := faultyRepository(t)
	s := &shelf{r, t, store.dirStore, newCodec(trust.New()), time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)}
	check(t, s.begin(r, "c", 1, 2)())
	check(t, s.begin(r, "c", 2, 3)())
	return s
}

func (s *shelf) hooked(before func(string) error) *Repository {
	return &Repository{store: hookedStore{s.dir, before}}
}

func (s *shelf) begin(r *Repository, cluster string, blocks ...byte) (finish func() error) {
	t, ctx := s.t, s.t.Context()
	s.day = s.day.AddDate(0, 0, 1)
	m := Manifest{Format: encryptedFormat, ID: s.day.Format(idLayout), Time: s.day, Cluster: cluster, KeyID: s.codec.keyID}
	release, err := r.claim(ctx, m.ID)
	check(t, err)
	for group := range 2 {
		sum, _, err := r.putFile(ctx, metadataName(m.ID, group), os.DevNull)
		check(t, err)
		m.Metadata = append(m.Metadata, sum)
	}
	b := &blockCopier{repository: r, codec: s.codec}
	for _, n := range blocks {
		reused, err := b.reuse(ctx, chunk.BlockID{n}, tree.BlockRec{})
		check(t, err)
		if !reused {
			object, err := r.putBlock(ctx, s.codec, chunk.BlockID{n}, []byte{n})
			check(t, err)
			b.noteBlock(chunk.BlockID{n}, object)
		}
	}
	return func() error {
		defer release()
		_, err := b.finish(ctx, m)
		return err
	}
}

// age makes all objects older.
func (s *shelf) age(by time.Duration) {
	check(s.t, filepath.WalkDir(string(s.dir), func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Chtimes(path, time.Time{}, time.Now().Add(-by)))
	}))
}

func (s *shelf) prune(r *Repository) error {
	_, err := r.Prune(s.t.Context(), Retention{Last: 1}, false)
	return err
}

// verify checks the complete backups, and returns the number of all.
func (s *shelf) verify() int {
	s.t.Helper()
	entries, err := s.List(s.t.Context())
	check(s.t, err)
	for _, e := range entries {
		if e.State != incomplete {
			check(s.t, s.Verify(s.t.Context(), e.Manifest))
		}
	}
	return len(entries)
}

func (s *shelf) want(backups, blocks int) {
	s.t.Helper()
	stored, _ := filepath.Glob(s.dir.path("blocks/*/*"))
	if n := s.verify(); n != backups || len(stored) != blocks {
		s.t.Fatalf("%d backups and %d blocks, want %d and %d", n, len(stored), backups, blocks)
	}
}

func TestPruneKeepsEachClusterAndForeignFiles(t *testing.T) {
	s := newShelf(t)
	s.codec = newCodec(trust.New())
	check(t, s.begin(s.Repository, "restored", 1)())
	for _, name := range []string{"blocks/01/notes", "backups/notes/x", "blocks/01/.partial-1"} {
		check(t, s.putText(t.Context(), name, "x"))
	}
	r, err := s.hooked(func(string) error { return fs.ErrPermission }).Prune(t.Context(), Retention{Last: 1}, true)
	if err != nil || r.Blocks != 1 {
		t.Fatalf("dry run: %+v, %v", r, err)
	}
	check(t, s.prune(s.Repository))
	s.want(2+1, 3+1)
}

func TestPruneKilledAtEachStep(t *testing.T) {
	for steps, killed := int32(0), true; killed; steps++ {
		s := newShelf(t)
		var done atomic.Int32
		killed = s.prune(s.hooked(func(string) error {
			if done.Add(1) > steps {
				return errors.New("killed")
			}
			return nil
		})) != nil
		s.verify()
		check(t, s.prune(s.Repository))
		s.want(1, 2)
		s.age(staleAfter) // of a lock that is left
		check(t, s.begin(s.Repository, "c", 1)())
		s.want(2, 3)
	}
}

// The backup needs block 1, which the prune has planned to delete.
func TestBackupStartsAtEachStepOfAPrune(t *testing.T) {
	for step, reached := int32(1), true; reached; step++ {
		s := newShelf(t)
		var done atomic.Int32
		proceed, finished := make(chan struct{}, 2), make(chan error, 1)
		s.Waiting = func() { proceed <- struct{}{} }
		err := s.prune(s.hooked(func(string) error {
			if done.Add(1) == step {
				go func() {
					finished <- s.begin(s.Repository, "c", 1)()
					proceed <- struct{}{}
				}()
				<-proceed
			}
			return nil
		}))
		if !errs.Is(err, errs.Busy) {
			check(t, err)
		}
		if reached = done.Load() >= step; reached {
			check(t, <-finished)
			s.want(2, 3)
		}
	}
}

func TestPruneBesideAnUnfinishedBackup(t *testing.T) {
	for _, pauseAt := range []string{"/index", "/manifest"} {
		s := newShelf(t)
		finish := s.begin(s.hooked(func(name string) error {
			if strings.HasSuffix(name, pauseAt) {
				pauseAt = "no more"
				wantError(t, s.prune(s.Repository), errs.Busy, "is running")
				s.want(3, 4)
				s.age(2 * staleAfter)
				check(t, s.prune(s.Repository))
			}
			return nil
		}), "c", 1, 4)
		wantError(t, finish(), errs.Stale, "run it again")
		check(t, s.prune(s.Repository))
		s.want(1, 2)
	}

	s := newShelf(t)
	check(t, s.putText(t.Context(), metadataName(time.Now().Format(idLayout), 0), "by the last release"))
	s.age(time.Hour)
	wantError(t, s.prune(s.Repository), errs.Busy, "is running")
	s.age(2 * releasedStaleAfter)
	check(t, s.prune(s.Repository))
	s.want(1, 2)
}

func TestPruneKeepsTheLastGoodBackup(t *testing.T) {
	for _, pattern := range []string{"backups/*/manifest", "backups/*/index", "backups/*/group-1", "blocks/03/*"} {
		s := newShelf(t)
		names, _ := filepath.Glob(s.dir.path(pattern))
		check(t, os.Truncate(names[len(names)-1], 1))
		wantError(t, s.prune(s.Repository), errs.Corrupt, "nothing was pruned")
		check(t, os.RemoveAll(s.dir.path(backupDir(s.day.Format(idLayout)))))
		s.want(1, 3)
	}
}

func TestRetention(t *testing.T) {
	var backups []*Manifest
	for i, text := range []string{"2024-11-30 10:00", "2024-12-30 10:00", "2025-01-01 10:00", "2025-01-06 09:00", "2025-01-06 10:00", "2025-01-06 10:30"} {
		at, err := time.Parse("2006-01-02 15:04", text)
		check(t, err)
		backups = append(backups, &Manifest{ID: fmt.Sprint(i), Time: at})
	}
	for keep, want := range map[Retention]string{
		{Last: 2}: "45", {Last: 9}: "012345", {Hourly: 2}: "35", {Daily: 3}: "125", {Weekly: 3}: "025",
		{Monthly: 3}: "015", {Yearly: 3}: "15", {Within: 90 * time.Minute}: "345", {Last: 2, Yearly: 2}: "145",
	} {
		got := ""
		for _, m := range backups {
			if len(keep.reasons(backups)[m.ID]) > 0 {
				got += m.ID
			}
		}
		if got != want {
			t.Errorf("%+v keeps %s, want %s", keep, got, want)
		}
	}
}
