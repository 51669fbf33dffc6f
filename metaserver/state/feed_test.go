package state

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

const feedKept = 200

// noPlaces remembers nothing.
type noPlaces struct{}

func (noPlaces) Get(meta.DriveID, meta.Ino) (meta.Ino, string) { return 0, "" }
func (noPlaces) Put(meta.DriveID, meta.Ino, meta.Ino, string)  {}

// knownPlaces remembers everything.
type knownPlaces map[meta.Ino]place

func (k knownPlaces) Get(_ meta.DriveID, ino meta.Ino) (meta.Ino, string) {
	return k[ino].Dir, k[ino].Name
}
func (k knownPlaces) Put(_ meta.DriveID, ino, dir meta.Ino, name string) { k[ino] = place{dir, name} }

// feeder does operations of one session, as a log or one by one.
type feeder struct {
	*world
	s      *meta.SessionResult
	n      uint64
	logged bool
}

func (f *feeder) do(op meta.Op) meta.Ino {
	f.t.Helper()
	f.n++
	if f.logged {
		if o := f.apply(Item{Session: f.s.Session, Epoch: f.s.Epoch, First: f.n, Records: []meta.LogRecord{{Now: int64(f.n), Op: op}}}); o[0].Err != nil {
			f.t.Fatalf("%+v: %v", op, o[0].Err)
		}
		return 0
	}
	o := f.op(f.s, meta.OpID(f.n), op)
	res, err := o.Unpack()
	if err != nil {
		f.t.Fatalf("%+v: %v", op, err)
	}
	if e, ok := res.(*meta.EntryResult); ok {
		return e.Attr.Ino
	}
	return 0
}

func (f *feeder) make(dir meta.Ino, name string, mode uint32) meta.Ino {
	f.t.Helper()
	f.do(&meta.Make{Parent: dir, Name: name, Mode: mode})
	v := f.view()
	defer v.Release()
	res, err := Read(v, 1, &meta.Lookup{Parent: dir, Name: name})
	if err != nil {
		f.t.Fatal(err)
	}
	return res.(*meta.EntryResult).Attr.Ino
}

func (f *feeder) follow() {
	f.t.Helper()
	if o := f.internal(&Follow{Drive: 1, Keep: feedKept}); o.Err != nil {
		f.t.Fatal(o.Err)
	}
}

func (f *feeder) read(q meta.FeedCall, p Places) (*meta.FeedReply, bool, error) {
	q.Drive = 1
	v := f.view()
	defer v.Release()
	return ReadFeed(v, &q, p)
}

func (f *feeder) start(path string) *meta.FeedReply {
	f.t.Helper()
	r, stale, err := f.read(meta.FeedCall{Path: path}, noPlaces{})
	if err != nil || stale || len(r.Changes) != 0 || r.Cursor == 0 {
		f.t.Fatalf("%+v, %v, %v", r, stale, err)
	}
	return r
}

func write(ino meta.Ino) *meta.Write {
	return &meta.Write{Ino: ino, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}}}
}

const file, dir = meta.ModeRegular | 0o644, meta.ModeDir | 0o755

func text(list []meta.Change) string {
	var out []string
	for _, c := range list {
		out = append(out, string(c.Op)+" "+c.Path)
	}
	return strings.Join(out, ", ")
}

func TestFeed(t *testing.T) {
	for _, logged := range []bool{false, true} {
		t.Run(fmt.Sprintf("logged=%v", logged), func(t *testing.T) {
			w := newWorld(t, 1)
			f := &feeder{world: w, s: w.session(1, meta.Capability{Path: "/"}), logged: logged}
			sub := f.make(meta.RootIno, "sub", dir)
			old := f.make(sub, "old", file)
			if _, stale, err := f.read(meta.FeedCall{Path: "/sub"}, noPlaces{}); err != nil || !stale {
				t.Fatalf("nobody follows: %v, %v", stale, err)
			}
			f.follow()
			from := f.start("/sub")
			f.do(write(old))
			f.do(write(old))
			f.make(meta.RootIno, "outside", file)
			deep := f.make(sub, "deep", dir)
			tmp := f.make(deep, "tmp", file)
			f.do(write(tmp))
			f.do(&meta.SetAttr{Ino: tmp, Set: meta.SetMode, Mode: 0o600})
			f.do(&meta.SetAttr{Ino: sub, Set: meta.SetMode, Mode: 0o700})
			f.do(&meta.Rename{OldParent: deep, OldName: "tmp", NewParent: sub, NewName: "old"})
			f.do(&meta.Rename{OldParent: sub, OldName: "deep", NewParent: sub, NewName: "low"})
			last := f.make(deep, "last", file)
			f.do(&meta.Link{Ino: last, Parent: deep, Name: "link"})
			f.do(&meta.Unlink{Parent: deep, Name: "last"})
			f.do(&meta.Unlink{Parent: deep, Name: "link"})
			f.do(&meta.Rmdir{Parent: sub, Name: "low"})
			for _, c := range []struct {
				deep bool
				want string
			}{
				{true, "WRITE old, CREATE deep, CREATE deep/tmp, WRITE deep/tmp, CHMOD deep/tmp, CHMOD , RENAME deep/tmp, CREATE old, " +
					"RENAME deep, CREATE low, CREATE low/last, CREATE low/link, REMOVE low/last, REMOVE low/link, REMOVE low"},
				{false, "WRITE old, CREATE deep, CHMOD , CREATE old, RENAME deep, CREATE low, REMOVE low"},
			} {
				r, _, err := f.read(meta.FeedCall{Root: from.Root, Cursor: from.Cursor, Recursive: c.deep}, knownPlaces{old: {sub, "old"}})
				if err != nil || text(r.Changes) != c.want {
					t.Errorf("recursive %v: %s, %v\nwant %s", c.deep, text(r.Changes), err, c.want)
				}
				if r, _, err := f.read(meta.FeedCall{Root: from.Root, Cursor: r.Cursor, Recursive: c.deep}, noPlaces{}); err != nil || len(r.Changes) != 0 {
					t.Errorf("behind it: %+v, %v", r, err)
				}
			}
		})
	}
}

// Names are found without any memory, in a directory that nobody has looked at.
func TestFeedFindsNames(t *testing.T) {
	w := newWorld(t, 1)
	f := &feeder{world: w, s: w.session(1, meta.Capability{Path: "/"})}
	a := f.make(meta.RootIno, "a", dir)
	b := f.make(a, "b", dir)
	x := f.make(b, "x", file)
	f.do(&meta.Link{Ino: x, Parent: a, Name: "y"})
	f.follow()
	from := f.start("/")
	f.do(write(x))
	r, _, err := f.read(meta.FeedCall{Root: from.Root, Cursor: from.Cursor, Recursive: true}, noPlaces{})
	if got := text(r.Changes); err != nil || got != "WRITE a/y" && got != "WRITE a/b/x" {
		t.Errorf("%s, %v", got, err)
	}
}

// Events are kept in a bounded number; who is too late is told so, and the feed
// ends when nobody asks. Replicas agree on all of it.
func TestFeedIsBounded(t *testing.T) {
	stores := [2]*kv.Mem{}
	for i := range stores {
		w := newWorld(t, 1)
		f := &feeder{world: w, s: w.session(1, meta.Capability{Path: "/"})}
		ino := f.make(meta.RootIno, "f", file)
		f.follow()
		from := f.start("/")
		many := func(n int) {
			t.Helper()
			list := make([]meta.LogRecord, n)
			for i := range list {
				list[i] = meta.LogRecord{Now: 1, Op: &meta.SetAttr{Ino: ino, Set: meta.SetMode, Mode: 0o600}}
			}
			first := f.n + 1
			f.n += uint64(n)
			if o := f.apply(Item{Session: f.s.Session, Epoch: f.s.Epoch, First: first, Records: list}); o[0].Err != nil {
				t.Fatal(o[0].Err)
			}
		}
		f.n = 0 // the log counts by itself
		many(feedKept)
		r, stale, err := f.read(meta.FeedCall{Root: from.Root, Cursor: from.Cursor}, noPlaces{})
		if err != nil || !stale || len(r.Changes) != 1 || r.Cursor != from.Cursor+feedKept {
			t.Fatalf("the last moment: %+v, %v, %v", r, stale, err)
		}
		f.follow()
		many(10)
		if _, _, err := f.read(meta.FeedCall{Root: from.Root, Cursor: from.Cursor}, noPlaces{}); !errs.Is(err, errs.Range) {
			t.Fatalf("too late: %v", err)
		}
		if _, _, err := f.read(meta.FeedCall{Root: from.Root, Cursor: from.Cursor + 10}, noPlaces{}); err != nil {
			t.Fatalf("just in time: %v", err)
		}
		newest := f.start("/")
		many(feedKept) // the last of these is the last that is told
		if got := f.events(); got != feedKept {
			t.Errorf("%d events are kept", got)
		}
		if _, stale, err := f.read(meta.FeedCall{Root: from.Root, Cursor: newest.Cursor + 20}, noPlaces{}); !stale || !errs.Is(err, errs.Range) {
			t.Errorf("after the end: %v, %v", stale, err)
		}
		f.follow()
		if _, _, err := f.read(meta.FeedCall{Root: from.Root, Cursor: newest.Cursor + feedKept - 10}, noPlaces{}); !errs.Is(err, errs.Range) {
			t.Errorf("what came after the end is lost: %v", err)
		}
		f.start("/")
		stores[i] = f.db
	}
	if a, b := dump(t, stores[0]), dump(t, stores[1]); !slices.Equal(a, b) {
		t.Error("two replicas differ")
	}
}

func (f *feeder) events() (n int) {
	v := f.view()
	defer v.Release()
	if err := v.Scan(prefix(spaceFeed), kv.PrefixEnd(prefix(spaceFeed)), func(_, _ []byte) bool { n++; return true }); err != nil {
		f.t.Fatal(err)
	}
	return n
}

func dump(t *testing.T, db *kv.Mem) (out []string) {
	t.Helper()
	v := db.View()
	defer v.Release()
	if err := v.Scan(nil, nil, func(k, b []byte) bool {
		out = append(out, string(bytes.Join([][]byte{k, b}, []byte("="))))
		return true
	}); err != nil {
		t.Fatal(err)
	}
	return out
}

// A file of 4 KiB, created and written by a session's log, 100 to an entry.
func BenchmarkCreate(b *testing.B) {
	for _, followed := range []bool{false, true} {
		b.Run(fmt.Sprintf("followed=%v", followed), func(b *testing.B) {
			db, m := kv.NewMem(), Machine{Group: 1}
			index := uint64(0)
			apply := func(it Item) meta.Outcome {
				index++
				tx := db.Begin()
				out, err := DecodeOutcomes(m.Apply(tx, index, 1, EncodeEntry(nil, &Entry{Now: int64(index), Items: []Item{it}})))
				tx.Commit()
				if err != nil || out.List[0].Err != nil {
					b.Fatal(err, out.List[0].Err)
				}
				return out.List[0]
			}
			apply(Item{Internal: &InitDrive{Drive: 1, Name: "demo"}})
			s := apply(Item{Internal: &OpenSession{Open: meta.Open{
				Nonce: [16]byte{1}, Capability: meta.Capability{Drive: 1, Path: "/"},
			}}}).Result.(*meta.SessionResult)
			first, err := FirstGroup(apply(Item{Internal: &AllocGroups{Session: s.Session, N: 1 << 10}}).Result)
			if err != nil {
				b.Fatal(err)
			}
			content, seq, ino := make([]byte, 4096), uint64(1), meta.Ino(first<<meta.SlotBits)
			for b.Loop() {
				if followed {
					apply(Item{Internal: &Follow{Drive: 1, Keep: feedKept}})
				}
				var list []meta.LogRecord
				for range 100 {
					list = append(list, meta.LogRecord{Now: 1, Op: &meta.Make{Parent: meta.RootIno, Name: fmt.Sprint("file-", ino), Mode: file, Ino: ino}},
						meta.LogRecord{Now: 1, Op: &meta.Write{Ino: ino, Extents: []meta.Extent{{Len: 4096, Kind: meta.ExtentInline, Inline: content}}}})
					ino++
				}
				apply(Item{Session: s.Session, Epoch: s.Epoch, First: seq, Records: list})
				seq += 200
			}
		})
	}
}

// An answer ends with the event that makes it too large.
func TestFeedAnswersAreBounded(t *testing.T) {
	long := strings.Repeat("x", answerSize)
	tl := teller{out: []told{ // newest first
		{meta.Change{Op: meta.Created, Path: "c"}, 4}, {meta.Change{Op: meta.Created, Path: long}, 3},
		{meta.Change{Op: meta.Renamed, Path: "a"}, 3}, {meta.Change{Op: meta.Written, Path: "a"}, 2}, {meta.Change{Op: meta.Written, Path: "a"}, 1},
	}}
	r := &meta.FeedReply{Cursor: 9}
	tl.answer(r)
	if r.Cursor != 3 || len(r.Changes) != 3 || r.Changes[2].Path != long {
		t.Errorf("%d changes up to %d", len(r.Changes), r.Cursor)
	}
	tl.out = tl.out[2:]
	r = &meta.FeedReply{Cursor: 9}
	tl.answer(r)
	if r.Cursor != 9 || text(r.Changes) != "WRITE a, RENAME a" {
		t.Errorf("%+v", r)
	}
}
