package server

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// memSources is a user's bucket in which every object exists. A byte is its offset modulo 251.
type memSources struct {
	mu      sync.Mutex
	failure error
}

func (s *memSources) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failure = err
}

func (s *memSources) Read(_ context.Context, _, _, _ string, off uint64, dst []byte) error {
	for i := range dst {
		dst[i] = byte((off + uint64(i)) % 251)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

const userBucket, testRun = "s3://user/set", 1

func putObject(path, etag string, size uint64) meta.ObjectChange {
	return meta.ObjectChange{Path: path, Object: &meta.Object{Key: "set/" + path, Version: "v" + etag, ETag: etag, Size: size, Modified: 1e18}}
}

// mirrorWorld has the drive "data", whose import has begun.
type mirrorWorld struct {
	*cold
	data meta.DriveInfo
}

func newMirrorWorld(t *testing.T) mirrorWorld {
	w := mirrorWorld{cold: newCold(t)}
	w.data = w.drive("data")
	w.must(w.mc.BeginImport(w.ctx, "data", userBucket, testRun))
	return w
}

func (w mirrorWorld) put(drive string, changes ...meta.ObjectChange) {
	w.t.Helper()
	w.must(w.mc.PutObjects(w.ctx, drive, changes, testRun))
}

func (w mirrorWorld) listKeys(drive string) (keys []string) {
	w.t.Helper()
	for file, err := range w.mc.ListObjects(w.ctx, drive) {
		w.must(err)
		keys = append(keys, meta.SortKey(string(file.Path), file.Mode))
	}
	return keys
}

func (w mirrorWorld) stat(drive string, mergeBase bool, path meta.RawPath) meta.ObjectFile {
	w.t.Helper()
	files, err := w.mc.StatObjects(w.ctx, drive, mergeBase, []meta.RawPath{path})
	w.must(err)
	return files[0]
}

func (w mirrorWorld) bytesInBucket() uint64 {
	w.t.Helper()
	r, err := w.mc.Source(w.ctx, "data", true)
	w.must(err)
	return r.Bytes
}

func (w mirrorWorld) refused(what string, err error, kind errs.Kind) {
	w.t.Helper()
	if !errs.Is(err, kind) {
		w.t.Errorf("%s: got %v, want %v", what, err, kind)
	}
}

func TestImportedFilesAreListedInKeyOrder(t *testing.T) {
	need.Time(t)
	w := newMirrorWorld(t)
	want := []string{"a.txt", "a/", "a/deep/", "a0/", "flat/"}
	changes := []meta.ObjectChange{putObject("a.txt", "e", 1), {Path: "a0", Dir: true}}
	for i := range 1100 { // pages end in a large directory, and two levels down
		for _, path := range []string{fmt.Sprint("flat/", i), fmt.Sprint("a/deep/", i)} {
			changes, want = append(changes, putObject(path, "e", uint64(i))), append(want, path)
		}
	}
	slices.Sort(want)
	for range 2 { // as after a lost reply
		w.put("data", changes...)
		if got := w.listKeys("data"); !slices.Equal(got, want) {
			t.Fatalf("got %d keys, want %d in order", len(got), len(want))
		}
	}
	if got, want := w.bytesInBucket(), uint64(1+1099*1100); got != want {
		t.Errorf("%d bytes are in the bucket, want %d", got, want)
	}
}

func TestObjectChanges(t *testing.T) {
	w := newMirrorWorld(t)
	huge := putObject("huge", "h", 9*tree.MaxObjectEdit+5) // takes several Raft entries
	w.put("data", huge, putObject("file", "f", 3), putObject("dir/x", "x", 3), putObject("kept/x", "x", 3))
	if got := w.stat("data", false, "huge"); got.Object == nil || *got.Object != *huge.Object {
		t.Errorf("a large object: %+v", got)
	}
	w.put("data", putObject("file/below", "b", 0), meta.ObjectChange{Path: "dir/x"}, putObject("dir", "d", 1),
		meta.ObjectChange{Path: "kept"}, meta.ObjectChange{Path: "no/such"}, meta.ObjectChange{Path: "huge"})
	if got, want := w.listKeys("data"), []string{"dir", "file/", "file/below", "kept/", "kept/x"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	outside := putObject("x", "e", 1)
	outside.Object.Key = "other/x"
	for what, change := range map[string]meta.ObjectChange{"no ETag": putObject("x", "", 1), "a parent": putObject("../x", "e", 1), "another prefix": outside} {
		w.refused(what, w.mc.PutObjects(w.ctx, "data", []meta.ObjectChange{change}, testRun), errs.Invalid)
	}
	w.refused("a full directory", w.mc.PutObjects(w.ctx, "data", []meta.ObjectChange{putObject("kept", "e", 1)}, testRun), errs.NotEmpty)
	w.call(1, meta.CallSetQuota, &meta.QuotaCall{Group: 1, Drive: w.data.ID, MaxBytes: new(uint64(100))}, &meta.Empty{})
	w.refused("a quota", w.mc.PutObjects(w.ctx, "data", []meta.ObjectChange{putObject("x", "e", 100)}, testRun), errs.Quota)
}

func TestOnlyARefreshChangesAMirror(t *testing.T) {
	w := newMirrorWorld(t)
	w.sources.fail(errs.E("", errs.Access, "denied", nil))
	w.refused("a bucket that chunk servers cannot read", w.mc.PutObjects(w.ctx, "data", []meta.ObjectChange{putObject("a", "1", 5)}, testRun), errs.Refused)
	w.sources.fail(nil)
	w.put("data", putObject("a", "1", 5))
	w.refused("an import into a drive with files", w.mc.BeginImport(w.ctx, "demo", userBucket, testRun), errs.Exist)
	w.refused("a detach during the import", w.mc.Detach(w.ctx, "data"), errs.Busy)
	w.must(w.mc.FinishImport(w.ctx, "data", true, testRun))
	w.refused("a change of a mirror", w.mc.PutObjects(w.ctx, "data", []meta.ObjectChange{{Path: "a"}}, testRun), errs.Invalid)
	_, err := w.mc.CreateSnapshot(w.ctx, "data", "old", "")
	w.must(err)
	for _, name := range []string{"try", "staging"} {
		_, err := w.mc.Fork(w.ctx, "data", name)
		w.must(err)
	}
	_, err = w.mc.Merge(w.ctx, "try", "", false)
	w.refused("a merge", err, errs.ReadOnly)

	w.must(w.mc.BeginImport(w.ctx, "staging", userBucket, testRun))
	w.put("staging", putObject("a", "2", 5))
	w.must(w.mc.FinishImport(w.ctx, "staging", true, testRun))
	_, err = w.mc.Merge(w.ctx, "staging", "", false)
	w.must(err)
	if now, base := w.stat("data", false, "a").Object, w.stat("try", true, "a").Object; now.ETag != "2" || base.ETag != "1" {
		t.Errorf("after a refresh, the mirror has %+v and the fork's base %+v", now, base)
	}
	_, err = w.mc.Rollback(w.ctx, "data", "old")
	w.refused("a rollback", err, errs.ReadOnly)
}

func TestRefreshTakesOverAStagingFork(t *testing.T) {
	const laterRun = testRun + 1
	w := newMirrorWorld(t)
	setQuota := func(bytes uint64) {
		w.call(1, meta.CallSetQuota, &meta.QuotaCall{Group: 1, Drive: w.data.ID, MaxBytes: &bytes}, &meta.Empty{})
	}
	setQuota(5)
	w.must(w.mc.FinishImport(w.ctx, "data", true, testRun))
	_, err := w.mc.Fork(w.ctx, "data", "staging")
	w.must(err)
	w.must(w.mc.BeginImport(w.ctx, "staging", userBucket, testRun))
	w.put("staging", putObject("a", "1", 5))
	w.must(w.mc.FinishImport(w.ctx, "staging", true, testRun))

	setQuota(10)
	w.must(w.mc.BeginImport(w.ctx, "staging", userBucket, laterRun))
	w.must(w.mc.PutObjects(w.ctx, "staging", []meta.ObjectChange{putObject("b", "1", 5)}, laterRun))
	w.refused("a change by the earlier run", w.mc.PutObjects(w.ctx, "staging", []meta.ObjectChange{{Path: "b"}}, testRun), errs.Busy)
	w.refused("the end of the earlier run", w.mc.FinishImport(w.ctx, "staging", true, testRun), errs.Busy)
	_, err = w.mc.Merge(w.ctx, "staging", "", false)
	w.refused("a merge while the later run stores", err, errs.Busy)

	w.must(w.mc.FinishImport(w.ctx, "staging", true, laterRun))
	_, err = w.mc.Merge(w.ctx, "staging", "", false)
	w.must(err)
	if got := w.listKeys("data"); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("the mirror has %q", got)
	}
}

func TestOnlyADetachCopiesImportedBlocks(t *testing.T) {
	w := newMirrorWorld(t)
	const size = chunk.MaxBlock + 1000
	w.put("data", putObject("a", "1", size))
	w.must(w.mc.FinishImport(w.ctx, "data", true, testRun))
	w.demo = w.data
	for _, bucket := range []string{testBucket, ""} { // a tier policy, and its end
		w.must(w.trySet(meta.TiersCall{Bucket: &bucket}))
		w.settle()
		if got := w.bytesInBucket(); got != size {
			t.Fatalf("with the tier %q, %d bytes are in the user's bucket", bucket, got)
		}
	}
	var last chunk.BlockID
	w.must(w.maintainer.Read(func(v kv.View) error {
		if _, err := state.MovableFamily(v, w.data.ID); !errs.Is(err, errs.Unsupported) {
			t.Errorf("a move of a mirror: %v", err)
		}
		return tree.ScanBlocks(v, last, func(id chunk.BlockID, rec tree.BlockRec) bool {
			last = id
			return rec.Source() == nil || rec.Source().Offset == 0
		})
	}))
	w.blocks[0].ID = last
	want := make([]byte, 10)
	w.must(w.sources.Read(w.ctx, "", "", "", chunk.MaxBlock+7, want))
	wantRead := func(server chunk.ServerID) {
		t.Helper()
		if got, err := w.read(server, w.worker().Grant(chunk.RightRead), 0, 7, 10); err != nil || !bytes.Equal(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	}
	wantRead(1)
	_, err := w.read(1, w.se.welcome.Grant, 0, 7, 10)
	w.refused("the grant of another drive", err, errs.Refused)

	w.must(w.mc.Detach(w.ctx, "data"))
	w.settle()
	w.sources.fail(errs.E("", errs.NotExist, "deleted", nil))
	if left := w.bytesInBucket(); left != 0 {
		t.Fatalf("after a detach, %d bytes are only in the bucket", left)
	}
	wantRead(w.worker().Map.Members(w.record(0).PG, w.record(0).Epoch)[0])
}

func TestDetachChecksTheBucketFirst(t *testing.T) {
	w := newMirrorWorld(t)
	w.put("data", putObject("a", "1", (detachCheckBlocks+1)*chunk.MaxBlock))
	w.must(w.mc.FinishImport(w.ctx, "data", false, testRun))
	w.refused("the first page", w.mc.Detach(w.ctx, "data"), errs.Again)
	w.sources.fail(errs.E("", errs.NotExist, "replaced", nil))
	w.refused("a vanished object", w.mc.Detach(w.ctx, "data"), errs.Refused)
	w.must(w.mc.FinishImport(w.ctx, "data", false, testRun)) // a refresh still works
	w.sources.fail(nil)
	w.refused("the first page again", w.mc.Detach(w.ctx, "data"), errs.Again)
	w.must(w.mc.Detach(w.ctx, "data"))
}

func TestServiceAndCanceledDetach(t *testing.T) {
	w := newMirrorWorld(t)
	service := chunk.Service{Endpoint: "http://127.0.0.1:1", Region: "r", Profile: "lake"}
	w.refused("an endpoint that only the shell has", w.mc.SetService(w.ctx, "data", service, true), errs.Invalid)
	w.must(w.mc.SetService(w.ctx, "data", service, false))
	w.put("data", putObject("a", "1", 10))
	w.must(w.mc.FinishImport(w.ctx, "data", true, testRun))

	call, reply := meta.LocateCall{Group: w.data.Group, ReadsSources: true}, meta.LocateReply{}
	w.must(w.maintainer.Read(func(v kv.View) error {
		return tree.ScanBlocks(v, chunk.BlockID{}, func(id chunk.BlockID, rec tree.BlockRec) bool {
			call.Block = id
			return rec.Source() == nil
		})
	}))
	w.refused("a chunk server of release 0.5", w.mc.Leader(w.ctx, call.Group, meta.CallLocate, &call, &reply), errs.Version)
	call.KnowsServices = true
	w.must(w.mc.Leader(w.ctx, call.Group, meta.CallLocate, &call, &reply))
	if reply.Cold.Service != service {
		t.Errorf("the block is at %+v", reply.Cold.Service)
	}

	w.must(w.mc.SetCopying(w.ctx, "data", true))
	w.must(w.mc.SetCopying(w.ctx, "data", false))
	w.settle()
	if r, err := w.mc.Source(w.ctx, "data", true); err != nil || r.Bytes != 10 || r.Source.Copying || r.Source.Service != service {
		t.Errorf("after a canceled detach: %+v, %v", r, err)
	}
}
