package server

import (
	"encoding/hex"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/fsck"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestChunkServersOfAnotherClusterIncarnationAreRefused(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("demo"))
	block := se.publish(se.file("a"), chunk.BlockID{1}, 1, 2, 3)
	earlier := incarnation.New(time.Now().Add(-time.Hour))
	for name, call := range map[string]meta.RegisterCall{
		"belongs to the cluster formed at": {Server: meta.ServerInfo{ID: 1, Address: "c1:1"}, Formation: earlier},
		// A server of an earlier release has no cluster incarnation.
		"never seen it": {Server: meta.ServerInfo{ID: 4, Address: "c1:1"}},
	} {
		call.Cluster = hex.EncodeToString(testCluster[:])
		err := w.mc.Leader(w.ctx, 0, meta.CallRegister, &call, new(meta.MapReply))
		wantError(t, err, errs.Mismatch, name)
		var group meta.GroupReply
		w.call(0, meta.CallGroup, &meta.GroupCall{}, &group)
		if hint := group.Refused[call.Server.ID].Hint; hint != incarnation.HintEmptyMetadata || errs.HintOf(err) != hint {
			t.Errorf("%s: hints %q and %q", name, hint, errs.HintOf(err))
		}
	}

	// The address is known, but the directory is from before the cluster was formed.
	se.put(chunk.BlockID{9}, 2)
	w.lose(block.ID, 2)
	call := &meta.RegisterCall{Cluster: hex.EncodeToString(testCluster[:]), Server: meta.ServerInfo{ID: 2, Address: "c2:1"}}
	wantError(t, w.mc.Leader(w.ctx, 0, meta.CallRegister, call, new(meta.MapReply)), errs.Mismatch, "knows none of them")
	// On a new disk, such a block has just been written and is not published yet.
	call.StartedEmpty, call.Server.Host = true, chunkHost(2)
	w.call(0, meta.CallRegister, call, new(meta.MapReply))
	se.put(block.ID, 2)
	w.register(2, chunkHost(2))

	// Other metadata may know the address of a server that never joined it.
	w.pass(w.maintainer)
	c, err := w.srv.chunks.Client(1)
	if err != nil {
		t.Fatal(err)
	}
	for _, other := range []incarnation.ID{earlier, {}} {
		w.maintainer.Map.Formation = other
		if c.Delete(w.ctx, w.maintainer.Grant(chunk.RightDelete), []chunk.BlockID{block.ID}) == nil || w.has(block.ID) != "123" {
			t.Errorf("%s deleted a block", other.Describe())
		}
	}
}

func TestOutdatedMetadataDeletesNothing(t *testing.T) {
	w := newCold(t)
	w.settle()
	c, err := w.srv.chunks.Client(1)
	w.must(err)
	w.must(maintenance.NewAuditor(w.env(1).Env).Pass(w.ctx)) // commits the run of this term
	var terms state.Lineage
	var applied uint64
	w.must(w.maintainer.Group.View(func(v kv.View, index uint64) (err error) {
		applied = index
		terms, err = state.ReadLineage(v)
		return err
	}))
	// Another history, no longer than this one, has announced itself and has written.
	at := terms.Position(applied + 1)
	at.Run++
	_, err = c.Report(w.ctx, w.maintainer.Grant(chunk.RightRead), at, nil)
	w.must(err)
	unknown := chunk.BlockID{0xee}
	w.se.put(unknown, 1)
	w.call(1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: w.se.welcome.Session}, &meta.Empty{})

	w.restartMaintainer()
	w.settle()
	if w.has(unknown) != "1" || !w.group().RolledBack {
		t.Fatalf("the block is on %q, and the group says %+v", w.has(unknown), w.group())
	}
	w.fsck(true, "unchecked")

	for _, want := range []bool{true, false} {
		var reply meta.AcceptRollbackReply
		w.call(1, meta.CallAcceptRollback, &meta.GroupCall{Group: 1}, &reply)
		if reply.Accepted != want {
			t.Errorf("accepted: %v, want %v", reply.Accepted, want)
		}
	}
	w.must(w.srv.moves.finishAbandoned(w.srv.replicas.get(1)))
	w.restartMaintainer()
	w.settle()
	if w.has(unknown) != "" || w.group().RolledBack {
		t.Errorf("after accepting, the block is on %q, and the group says %+v", w.has(unknown), w.group())
	}
}

var testOwnerDir = fmt.Sprintf("%s/%x/owner-1/", testBucket, testCluster)

func TestOnlyTheOwnerChangesABucket(t *testing.T) {
	need.Time(t)
	putToken := func(w *cold, id incarnation.ID) {
		w.must(w.objects.Put(w.ctx, testOwnerDir+id.String()+"-OTHER", []byte("x")))
	}
	for why, dispossess := range map[string]func(*cold){
		"the cluster formed at": func(w *cold) { putToken(w, incarnation.New(time.Now())) },
		"another copy":          func(w *cold) { putToken(w, w.maintainer.Map.Formation) },
		"directories are copies": func(w *cold) {
			var claim state.ClaimBucket
			w.must(w.maintainer.Read(func(v kv.View) (err error) {
				claim, err = state.BucketClaim(v, testBucket)
				return err
			}))
			claim.Directories = []uint64{claim.Directories[0] - 1}
			_, err := w.srv.replicas.get(1).submit(w.ctx, &claim)
			w.must(err)
		},
	} {
		t.Run(why, func(t *testing.T) {
			w := newCold(t)
			n := len(w.blocks)
			w.set(erasure.Scheme{}, testBucket)
			w.settle()
			dispossess(w)
			w.must(w.objects.Put(w.ctx, testObjDir+chunk.BlockID{9}.String(), []byte("the owner's")))
			w.se.free(w.files[0], w.blocks[0])
			w.add(chunk.BlockID{0xff}, []byte("new"))
			w.settle()
			w.fsck(true, "unchecked")
			w.wantStored(3, n+1)
			if other := w.collector.Owners()[testBucket].Other; !strings.Contains(other, why) {
				t.Errorf("the report says %q", other)
			}
			wantError(t, w.trySet(meta.TiersCall{Bucket: new(testBucket)}), errs.Mismatch, why)
			if _, err := w.read(1, w.se.welcome.Grant, 1, 0, 1); err != nil {
				t.Errorf("reading: %v", err)
			}

			w.call(1, meta.CallClaimBucket, &meta.BucketCall{Group: 1, Bucket: testBucket}, &meta.Empty{})
			w.settle()
			w.settle()
			w.fsck(true, "leaked-block")
			w.wantStored(0, n)
			if tokens, _ := w.objects.List(w.ctx, testOwnerDir, "", 10); len(tokens) != 1 {
				t.Errorf("tokens: %q", tokens)
			}
		})
	}
}

// Objects without a token were written by an earlier release.
func TestBucketsOfEarlierReleases(t *testing.T) {
	w := newCold(t)
	stranger := testObjDir + chunk.BlockID{9}.String()
	w.must(w.objects.Put(w.ctx, stranger, []byte("x")))
	wantError(t, w.trySet(meta.TiersCall{Bucket: new(testBucket)}), errs.Mismatch, "objects of another cluster")

	// A group that already uses the bucket becomes its owner, unless it is a copy.
	w.srv.dir.identity.Copied = true
	policy := meta.TierPolicy{Bucket: testBucket, ColdAfter: time.Nanosecond}
	_, err := w.srv.replicas.get(1).submit(w.ctx, &state.SetTiers{Drive: w.demo.ID, Policy: policy})
	w.must(err)
	w.settle()
	w.wantStored(3*len(w.blocks), 1)
	w.srv.dir.identity.Copied = false
	w.convert()
	w.settle()
	w.se.free(w.files[0], w.blocks[0])
	w.settle()
	w.wantStored(0, len(w.blocks))
}

func TestCopiedDirectoryIsRecognized(t *testing.T) {
	original, copied := newWorld(t).srv.cfg.Dir, t.TempDir()
	time.Sleep(20 * time.Millisecond) // file times advance in ticks
	if out, err := exec.Command("sh", "-c", `cd "$0" && cp -a --parents group-0/IDENTITY "$1"`, original, copied).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	a, aErr := identifyDirectory(original)
	b, bErr := identifyDirectory(copied)
	if aErr != nil || bErr != nil || a.ID == b.ID || a.Copied || !b.Copied {
		t.Errorf("the original is %+v (%v), the copy %+v (%v)", a, aErr, b, bErr)
	}
}

func TestLostObjectsAreReported(t *testing.T) {
	w := newCold(t)
	w.set(erasure.Scheme{}, testBucket)
	w.settle()
	name := func(i int) string { return testObjDir + w.record(i).Cold.PieceID(w.blocks[i].ID, 0).String() }
	missing, garbled := name(1), name(2)
	var kept []byte
	w.objects.change(func() {
		kept = w.objects.byName[missing]
		delete(w.objects.byName, missing)
		w.objects.byName[garbled][0] ^= 1
	})
	env := w.env(1)
	a := maintenance.NewAuditor(env.Env)
	wantLost := func(want int) {
		t.Helper()
		env.skip(30 * time.Second) // listed objects are read again
		w.must(a.Pass(w.ctx))
		w.must(a.Objects.Pass(w.ctx))
		var group meta.GroupReply
		w.call(1, meta.CallGroup, &meta.GroupCall{Group: 1, Audit: true}, &group)
		if group.Objects.Lost != want || !a.Objects.Audited() {
			t.Fatalf("%+v, want %d lost", group.Objects, want)
		}
	}
	wantLost(1) // by the listing
	if _, err := w.read(2, w.se.welcome.Grant, 2, 0, 1); !errs.Is(err, errs.Corrupt) {
		t.Fatal(err)
	}
	wantLost(2)
	w.se.free(w.files[2], w.blocks[2])
	wantLost(1)
	w.must(w.objects.Put(w.ctx, missing, kept))
	wantLost(0)
}

func TestFsckNeedsAFlagToDeleteMuch(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("demo"))
	bad := se.publish(se.file("a"), chunk.BlockID{1}, 1, 2, 3)
	w.lose(bad.ID, 2)
	data := make([]byte, 3<<20)
	for _, id := range []chunk.BlockID{{2}, {3}} {
		b := chunk.Block{ID: id, Owner: chunk.Owner{Group: 1, Drive: 1, Session: 99}, Data: data, Sums: chunk.Sums(data)}
		if err := w.stores[1].Put(w.ctx, chunk.Grant{Cluster: testCluster, Rights: chunk.RightWrite}, b); err != nil {
			t.Fatal(err)
		}
	}
	s := w.fsck(true, "bad-copy", "leaked-block", "leaked-block")
	if s.Withheld != 2 || s.Repaired != 1 || w.has(chunk.BlockID{2}) != "1" || w.has(bad.ID) != "123" {
		t.Errorf("without the flag: %+v", s)
	}
	s, err := fsck.Run(w.ctx, w.admin(), fsck.Options{
		Repair: true, AllowMassDelete: true, Found: func(fsck.Finding) {}, Progress: func(uint64) {}, Repairing: func(fsck.Summary) {},
	})
	if err != nil || s.Repaired != 2 || w.has(chunk.BlockID{2}) != "" {
		t.Errorf("with the flag: %+v, %v", s, err)
	}
}
