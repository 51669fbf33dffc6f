package core

import (
	"fmt"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// sampleTree is a directory that contains "file", with the attribute user.a, "link" and
// the empty directory "sub".
type sampleTree struct{ dir, file, link, sub meta.Ino }

// sample is an operation that succeeds on a sampleTree, and the recall that it must cause
// when another session has read leases, or write leases, on the whole tree.
type sample struct {
	op                   meta.Op
	ofReaders, ofWriters string
}

// samples has at least one entry for every kind of operation.
func (x sampleTree) samples() []sample {
	mutation := func(op meta.Op, recall string) sample { return sample{op, recall, recall} }
	read := func(op meta.Op, recall string) sample { return sample{op, "", recall} }
	lock := meta.FileLock{Ino: x.file, Kind: meta.LockExcl, End: meta.LockEOF}
	data := []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}}
	return []sample{
		mutation(fileIn(x.dir, "new"), "dir names new"),
		mutation(&meta.Make{Parent: x.dir, Name: "file", Mode: meta.ModeRegular}, "dir names file; file release"),
		mutation(&meta.Link{Ino: x.file, Parent: x.dir, Name: "new"}, "dir names new; file attr"),
		mutation(&meta.Unlink{Parent: x.dir, Name: "file"}, "dir names file; file release"),
		mutation(&meta.Rmdir{Parent: x.dir, Name: "sub"}, "dir names sub; sub release"),
		mutation(&meta.Rename{OldParent: x.dir, OldName: "file", NewParent: x.dir, NewName: "link"},
			"dir names file,link; file release; link release"),
		mutation(&meta.SetAttr{Ino: x.file, Set: meta.SetMode}, "file attr"),
		mutation(&meta.SetAttr{Ino: x.file, Set: meta.SetSize}, "file release"),
		mutation(&meta.SetXattr{Ino: x.file, Name: "user.b"}, "file attr"),
		mutation(&meta.RemoveXattr{Ino: x.file, Name: "user.a"}, "file attr"),
		mutation(&meta.Write{Ino: x.file, Extents: data}, "file release"),
		mutation(&meta.LateAck{}, ""),
		mutation(&meta.Fallocate{Ino: x.file, Len: 1}, "file release"),
		mutation(&meta.Clone{Ino: x.file, Source: x.file}, "file release"),

		read(&meta.Lookup{Parent: x.dir, Name: "file"}, "dir downgrade"),
		read(&meta.LookupFile{Lookup: meta.Lookup{Parent: x.dir, Name: "file"}}, "dir downgrade"),
		read(&meta.GetAttr{Ino: x.file}, "file query"),
		read(&meta.Readlink{Ino: x.link}, "link query"),
		read(&meta.ReadDir{Dir: x.dir, Limit: 9}, "dir downgrade"),
		read(&meta.ListDir{Dir: x.dir, Limit: 9}, "dir downgrade"),
		read(&meta.ListDir{Dir: x.dir, Limit: 9, Speculative: true}, ""),
		read(&meta.ListTree{Dirs: []meta.TreeDir{{Ino: x.dir}}, Budget: 9}, ""),
		read(&meta.ListSorted{Dir: x.dir}, "dir downgrade"),
		read(&meta.GetXattr{Ino: x.file, Name: "user.a"}, "file query"),
		read(&meta.ListXattr{Ino: x.file}, "file query"),
		read(&meta.StatFS{}, ""),
		read(&meta.ReadMap{Ino: x.file, Len: 1, Limit: 1}, "file downgrade"),
		read(&meta.FindAbsent{Dir: x.dir, Names: []string{"none"}}, "dir downgrade"),
		read(&meta.FindInode{Ino: x.file}, "file query"),
		read(&meta.GetFileID{Ino: x.file}, "file query"),
		read(&meta.PathOf{Top: x.dir, Dir: x.sub}, ""),
		read(&meta.SetLock{Lock: lock}, "file downgrade"),
		read(&meta.GetLock{Lock: lock}, "file downgrade"),
		{wantWrite(x.file), "file release", "file release"},
	}
}

// newSampleWorld creates a sampleTree at /tree, and gives session 1 leases of one kind on
// all of it. With write leases, it also manages the file's locks.
func newSampleWorld(t *testing.T, kind meta.LeaseKind) (w *world, x sampleTree) {
	w = newWorld(t, "")
	w.apply(&state.Entry{Items: []state.Item{{Internal: &state.RaiseVersion{Version: meta.MaxClusterVersion}}}})
	w.open(9, func(o *meta.Open) { o.Leases = false })
	made(t, w.call(9, 1, mkdirIn(meta.RootIno, "other")))
	x.dir = made(t, w.call(9, 2, mkdirIn(meta.RootIno, "tree")))
	x.file = made(t, w.call(9, 3, fileIn(x.dir, "file")))
	x.link = made(t, w.call(9, 4, &meta.Make{Parent: x.dir, Name: "link", Mode: meta.ModeSymlink, Target: "file"}))
	x.sub = made(t, w.call(9, 5, mkdirIn(x.dir, "sub")))
	w.call(9, 6, &meta.SetXattr{Ino: x.file, Name: "user.a"})
	w.open(1)
	w.later(3e9)
	if r := w.call(1, 1, &meta.Acquire{Wants: claim(kind, x.dir, x.file, x.link, x.sub)}); len(r.Grants) != 4 {
		t.Fatalf("granted %s", grants(r))
	}
	if kind == meta.LeaseWrite {
		w.call(1, 2, &meta.SetLock{Lock: meta.FileLock{Ino: x.file, Kind: meta.Unlocked, End: meta.LockEOF}})
	}
	return w, x
}

// forEverySample runs test with the index of each sample.
func forEverySample(t *testing.T, test func(t *testing.T, i int)) {
	covered := map[meta.OpKind]bool{}
	for i, s := range (sampleTree{}).samples() {
		covered[s.op.Kind()] = true
		t.Run(fmt.Sprintf("%T", s.op), func(t *testing.T) { test(t, i) })
	}
	for kind := range 256 {
		if op := meta.NewOp(meta.OpKind(kind)); op != nil && !covered[op.Kind()] {
			t.Errorf("%T is not tested: add it to sampleTree.samples", op)
		}
	}
}

// describeRecall is showRecall with the names of the inodes in place of their numbers.
func (x sampleTree) describeRecall(r *meta.Recall) string {
	names := map[meta.Ino]string{x.dir: "dir", x.file: "file", x.link: "link", x.sub: "sub"}
	items := strings.Split(showRecall(r), "; ")
	for i, item := range r.Items {
		items[i] = strings.Replace(items[i], show64(item.Ino), names[item.Ino], 1)
	}
	return strings.Join(items, "; ")
}

func TestRecallsOfEveryKind(t *testing.T) {
	forEverySample(t, func(t *testing.T, i int) {
		for _, kind := range []meta.LeaseKind{meta.LeaseRead, meta.LeaseWrite} {
			w, x := newSampleWorld(t, kind)
			s := x.samples()[i]
			want := s.ofReaders
			if kind == meta.LeaseWrite {
				want = s.ofWriters
			}
			w.open(2)
			w.op(2, 1, s.op)
			if want == "" {
				w.nothing(1)
			}
			// A read of a directory goes on to recall the entries that it finds.
			for round := 0; len(w.sent[2]) == 0 || round == 0 && want != ""; round++ {
				w.nothing(2)
				r := take[*meta.Recall](w, 1)
				if got := x.describeRecall(r); round == 0 && got != want {
					t.Errorf("lease kind %d: recalled %q, want %q", kind, got, want)
				}
				w.frame(1, &meta.Ack{Recall: r.ID})
			}
			if r := take[*meta.Reply](w, 2); r.Outcome.Err != nil {
				t.Errorf("lease kind %d: %v", kind, r.Outcome.Err)
			}
		}
	})
}

func TestCloneRecallsOnlyWritersOfItsSource(t *testing.T) {
	for _, kind := range []meta.LeaseKind{meta.LeaseRead, meta.LeaseWrite} {
		w, x := newSampleWorld(t, kind)
		w.open(2)
		w.op(2, 2, &meta.Clone{Ino: made(t, w.call(2, 1, fileIn(meta.RootIno, "copy"))), Source: x.file, Len: 1})
		if kind == meta.LeaseWrite {
			w.nothing(2)
			r := take[*meta.Recall](w, 1)
			if got := x.describeRecall(r); got != "file attr" {
				t.Errorf("recalled %q", got)
			}
			w.frame(1, &meta.Ack{Recall: r.ID})
		}
		w.nothing(1)
		if r := take[*meta.Reply](w, 2); r.Outcome.Err != nil {
			t.Error(r.Outcome.Err)
		}
	}
}

func TestConfinementOfEveryKind(t *testing.T) {
	forEverySample(t, func(t *testing.T, i int) {
		w, x := newSampleWorld(t, meta.LeaseWrite)
		op := x.samples()[i].op
		w.open(2, func(o *meta.Open) { o.Capability.Path = "/other" })
		r := w.call(2, 1, op)
		w.nothing(1)
		wantGrants(t, r, "")
		switch op.Kind() {
		case meta.KindStatFS, meta.KindLateAck: // these refer to no inode
		case meta.KindAcquire:
			if res := r.Outcome.Result.(*meta.AcquireResult); res.Attrs[0] != (meta.Attr{}) {
				t.Errorf("attributes from outside the subtree: %+v", res.Attrs[0])
			}
		default:
			if r.Outcome.Err == nil || r.Outcome.Err.Kind != errs.Access {
				t.Errorf("outside the subtree: %+v", r.Outcome)
			}
		}

		w.frame(1, &meta.Close{})
		w.open(3, func(o *meta.Open) { o.Capability.Path = "/tree" })
		if r := w.call(3, 1, op); r.Outcome.Err != nil {
			t.Errorf("inside the subtree: %v", r.Outcome.Err)
		}
	})
}

// A session may log a mutation only under write leases on everything that it declares.
func TestLogOfEveryKindNeedsWriteLeases(t *testing.T) {
	forEverySample(t, func(t *testing.T, i int) {
		w, x := newSampleWorld(t, meta.LeaseRead)
		op := x.samples()[i].op
		if create, ok := op.(*meta.Make); ok {
			create.Ino = groupOf(w, 1)
		}
		w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{record(op)}})
		if op.Kind() == meta.KindLateAck {
			take[*meta.LogAck](w, 1)
		} else {
			take[*meta.Evicted](w, 1)
		}
	})
}
