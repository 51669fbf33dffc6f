package backup

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/servertest"
	"agentdrive/metaserver/tree"
)

// faultyStore is a directory that fails for the objects whose names end in broken.
// Writes fail halfway.
type faultyStore struct {
	dirStore
	broken   string
	readable bool // only writes fail
}

func (s *faultyStore) fails(name string) bool {
	return s.broken != "" && strings.HasSuffix(name, s.broken)
}

func (s *faultyStore) put(ctx context.Context, name string, r io.Reader, size int64) (objectInfo, error) {
	if s.fails(name) {
		r = io.MultiReader(io.LimitReader(r, size/2), iotest.ErrReader(syscall.ENOSPC))
	}
	return s.dirStore.put(ctx, name, r, size)
}

func (s *faultyStore) get(ctx context.Context, name string) (io.ReadCloser, error) {
	if s.fails(name) && !s.readable {
		return nil, syscall.EIO
	}
	return s.dirStore.get(ctx, name)
}

func faultyRepository(t *testing.T) (*Repository, *faultyStore) {
	store := &faultyStore{dirStore: dirStore(t.TempDir())}
	return &Repository{Progress: func(uint64) {}, location: "here", store: store}, store
}

func newCluster(t *testing.T) Cluster {
	net, key := memnet.New(), trust.New()
	servertest.Serve(t, net.Host("meta"), "meta:1", [16]byte{1}, key)
	return Cluster{Servers: []string{"meta:1"}, Network: net.Host("admin"), Key: key, Timeout: time.Minute}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantError looks for text in the error and in its hint.
func wantError(t *testing.T, err error, kind errs.Kind, text string) {
	t.Helper()
	if !errs.Is(err, kind) || !strings.Contains(err.Error()+errs.HintOf(err), text) {
		t.Fatalf("got %v (%v), want %v with %q", err, errs.KindOf(err), kind, text)
	}
}

func TestFullDestinationKeepsTheLastBackup(t *testing.T) {
	t.Parallel()
	cluster := newCluster(t)
	r, store := faultyRepository(t)
	good, err := r.Backup(t.Context(), cluster, false)
	check(t, err)
	store.readable = true
	for _, store.broken = range []string{"group-0", "group-1", "manifest"} {
		_, err := r.Backup(t.Context(), cluster, false)
		wantError(t, err, errs.IO, "no space left")
	}
	store.broken = ""
	newest, err := r.Find(t.Context(), "")
	if err != nil || newest.ID != good.ID {
		t.Fatalf("the newest backup is %+v, want %s: %v", newest, good.ID, err)
	}
	check(t, r.Verify(t.Context(), newest))
	if left, _ := filepath.Glob(store.path("backups/*/.partial-*")); len(left) > 0 {
		t.Errorf("partial files are left: %v", left)
	}
}

// A restore that cannot work leaves the new cluster ready for one that can.
func TestRefusedRestoreChangesNothing(t *testing.T) {
	t.Parallel()
	r, store := faultyRepository(t)
	other, _ := faultyRepository(t)
	source, target := newCluster(t), newCluster(t)
	result, err := r.Backup(t.Context(), source, false)
	check(t, err)
	restore := func(m Manifest) error {
		_, err := r.Restore(t.Context(), &m, target, true)
		return err
	}

	larger := result.Manifest
	larger.Metadata = make([]string, 4)
	wantError(t, restore(larger), errs.Refused, "--groups 3")
	store.broken = "group-1"
	if err := restore(result.Manifest); !errors.Is(err, syscall.EIO) || errs.Is(err, errs.Corrupt) {
		t.Errorf("with an unreadable disk: %v", err)
	}
	store.broken = ""
	metadata := store.path(metadataName(result.ID, 1))
	check(t, os.Truncate(metadata, 1))
	wantError(t, restore(result.Manifest), errs.Corrupt, "group-1 fails its checksum")
	check(t, os.Remove(metadata))
	wantError(t, restore(result.Manifest), errs.Corrupt, "group-1 is missing")

	result, err = other.Backup(t.Context(), source, false)
	check(t, err)
	_, err = other.Restore(t.Context(), &result.Manifest, target, false)
	check(t, err)
}

func TestFindNeverFallsBackSilently(t *testing.T) {
	manifest := func(id, cluster string) Manifest {
		return Manifest{Format: plainFormat, ID: id, Cluster: cluster, Metadata: []string{"", ""}}
	}
	laterFormat, laterVersion, noGroups := manifest("2", "c"), manifest("2", "c"), manifest("2", "c")
	laterFormat.Format = encryptedFormat + 1
	laterVersion.ClusterVersion = meta.MaxClusterVersion + 1
	noGroups.Metadata = nil
	for name, tt := range map[string]struct {
		newest Manifest
		kind   errs.Kind
		text   string
	}{
		"later format":    {laterFormat, errs.Version, "needs a newer version"},
		"later version":   {laterVersion, errs.Version, "needs a newer version"},
		"no groups":       {noGroups, errs.Corrupt, "is not a manifest"},
		"another backup":  {manifest("1", "c"), errs.Corrupt, "is not a manifest"},
		"another cluster": {manifest("2", "d"), errs.Usage, "several clusters"},
	} {
		t.Run(name, func(t *testing.T) {
			r, _ := faultyRepository(t)
			_, err := r.Find(t.Context(), "")
			wantError(t, err, errs.NotExist, "no backups in here")
			for id, m := range map[string]Manifest{"1": manifest("1", "c"), "2": tt.newest} {
				data, err := json.Marshal(m)
				check(t, err)
				_, err = r.putSealed(t.Context(), manifestName(id), data)
				check(t, err)
			}
			_, err = r.Find(t.Context(), "")
			wantError(t, err, tt.kind, tt.text)
			_, err = r.Find(t.Context(), "3")
			wantError(t, err, errs.NotExist, "no complete backup 3")
			_, err = r.Find(t.Context(), "1")
			check(t, err)
		})
	}
}

// A damaged block is copied again by a backup, and skipped by a restore that was told to.
// A block that only cannot be read now is neither.
func TestDamagedAndUnreadableBlocks(t *testing.T) {
	id, neighbour := chunk.BlockID{1}, chunk.BlockID{2}
	for name, tt := range map[string]struct {
		harm    func(s *faultyStore, path string) error
		damaged bool
	}{
		"missing":    {func(_ *faultyStore, path string) error { return os.Remove(path) }, true},
		"empty":      {func(_ *faultyStore, path string) error { return os.Truncate(path, 0) }, true},
		"extended":   {func(_ *faultyStore, path string) error { return os.Truncate(path, 2*chunk.MaxBlock) }, true},
		"swapped":    {func(s *faultyStore, path string) error { return os.Rename(s.path(blockName(neighbour)), path) }, true},
		"unreadable": {func(s *faultyStore, _ string) error { s.broken = blockName(id); return nil }, false},
	} {
		t.Run(name, func(t *testing.T) {
			r, store := faultyRepository(t)
			for _, id := range []chunk.BlockID{id, neighbour} {
				_, err := r.putSealed(t.Context(), blockName(id), []byte("data"))
				check(t, err)
			}
			check(t, tt.harm(store, store.path(blockName(id))))

			copier := &blockCopier{repository: r, verify: true}
			reused, err := copier.reuse(t.Context(), id, tree.BlockRec{Len: 4})
			if reused || (err == nil) != tt.damaged {
				t.Errorf("backup: reused %v, %v", reused, err)
			}
			x := &restorer{repository: r}
			if x.storeBlock(t.Context(), placedBlock{id: id}, chunk.Owner{}) == nil && x.missing.why[id] == nil {
				t.Error("a restore accepted the block")
			}
			x.skipDamaged = true
			err = x.storeBlock(t.Context(), placedBlock{id: id}, chunk.Owner{})
			if (err == nil) != tt.damaged || (x.skipped.Load() == 1) != tt.damaged {
				t.Errorf("restore: skipped %d, %v", x.skipped.Load(), err)
			}
		})
	}
}

func TestMistypedLocationIsNoDirectory(t *testing.T) {
	for _, location := range []string{"", "s3:/bucket", "S3:bucket", "gs://bucket", "https://host/bucket"} {
		_, err := Open(t.Context(), location)
		wantError(t, err, errs.Usage, "use a directory or s3://BUCKET/PREFIX")
	}
}
