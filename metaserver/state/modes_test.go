package state

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Every mutation under every mode, sent as an operation and in a log: a client may
// claim anything.
func TestModes(t *testing.T) {
	const root, size = meta.RootIno, 5
	write := func(f meta.Ino, off uint64, toEnd bool) meta.Op {
		return &meta.Write{Ino: f, Append: toEnd, Extents: []meta.Extent{
			{Off: off + 1, Len: 1, Kind: meta.ExtentInline, Inline: []byte("y")}, {Off: off, Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")},
		}}
	}
	set := func(f meta.Ino, bits uint32, to uint64) meta.Op {
		return &meta.SetAttr{Ino: f, Set: bits, Mode: 0o600, UID: 1, GID: 1, Atime: 1, Mtime: 1, Size: to}
	}
	covered := map[meta.OpKind]bool{meta.KindLateAck: true} // see TestLateAckByMode
	for name, c := range map[string]struct {
		op   func(f meta.Ino) meta.Op
		adds bool // it is allowed where things are only appended to
	}{
		"make a directory": {func(meta.Ino) meta.Op { return mkdir("new") }, true},
		"make a symlink": {func(meta.Ino) meta.Op {
			return &meta.Make{Parent: root, Name: "new", Mode: meta.ModeSymlink, Target: "f"}
		}, true},
		"open a file":               {func(meta.Ino) meta.Op { return &meta.Make{Parent: root, Name: "f", Mode: meta.ModeRegular} }, true},
		"append":                    {func(f meta.Ino) meta.Op { return write(f, 0, true) }, true},
		"write at the end":          {func(f meta.Ino) meta.Op { return write(f, size, false) }, true},
		"write behind the end":      {func(f meta.Ino) meta.Op { return write(f, size+9, false) }, true},
		"write over the last byte":  {func(f meta.Ino) meta.Op { return write(f, size-1, false) }, false},
		"write over the first byte": {func(f meta.Ino) meta.Op { return write(f, 0, false) }, false},
		"truncate to nothing":       {func(f meta.Ino) meta.Op { return set(f, meta.SetSize|meta.KillPriv, 0) }, false},
		"cut the last byte off":     {func(f meta.Ino) meta.Op { return set(f, meta.SetSize, size-1) }, false},
		"truncate to the size":      {func(f meta.Ino) meta.Op { return set(f, meta.SetSize|meta.SetMtimeNow, size) }, true},
		"grow":                      {func(f meta.Ino) meta.Op { return set(f, meta.SetSize|meta.KillPriv, size+1) }, true},
		"allocate":                  {func(f meta.Ino) meta.Op { return &meta.Fallocate{Ino: f, Len: 99} }, true},
		"zero behind the end":       {func(f meta.Ino) meta.Op { return &meta.Fallocate{Ino: f, Off: size, Len: 9, Punch: true} }, true},
		"punch the last byte":       {func(f meta.Ino) meta.Op { return &meta.Fallocate{Ino: f, Off: size - 1, Len: 9, Punch: true} }, false},
		"clone to the end":          {func(f meta.Ino) meta.Op { return &meta.Clone{Ino: f, Off: size, Len: 2, Source: f} }, true},
		"clone over the last byte":  {func(f meta.Ino) meta.Op { return &meta.Clone{Ino: f, Off: size - 1, Len: 2, Source: f} }, false},
		"touch":                     {func(f meta.Ino) meta.Op { return set(f, meta.SetAtimeNow|meta.SetMtimeNow, 0) }, true},
		"set a time":                {func(f meta.Ino) meta.Op { return set(f, meta.SetMtime, 0) }, false},
		"set the time of access":    {func(f meta.Ino) meta.Op { return set(f, meta.SetAtime|meta.SetMtimeNow, 0) }, false},
		"chmod":                     {func(f meta.Ino) meta.Op { return set(f, meta.SetMode, 0) }, false},
		"chmod that grows":          {func(f meta.Ino) meta.Op { return set(f, meta.SetMode|meta.SetSize, size+1) }, false},
		"chown":                     {func(f meta.Ino) meta.Op { return set(f, meta.SetUID, 0) }, false},
		"chgrp":                     {func(f meta.Ino) meta.Op { return set(f, meta.SetGID, 0) }, false},
		"set-id bits alone":         {func(f meta.Ino) meta.Op { return set(f, meta.KillPriv, 0) }, false},
		"link":                      {func(f meta.Ino) meta.Op { return &meta.Link{Ino: f, Parent: root, Name: "new"} }, false},
		"unlink":                    {func(meta.Ino) meta.Op { return &meta.Unlink{Parent: root, Name: "f"} }, false},
		"rmdir":                     {func(meta.Ino) meta.Op { return &meta.Rmdir{Parent: root, Name: "d"} }, false},
		"rename": {func(meta.Ino) meta.Op {
			return &meta.Rename{OldParent: root, OldName: "f", NewParent: root, NewName: "new"}
		}, false},
		"set an extended attribute":    {func(f meta.Ino) meta.Op { return &meta.SetXattr{Ino: f, Name: "user.new", Value: []byte("x")} }, false},
		"remove an extended attribute": {func(f meta.Ino) meta.Op { return &meta.RemoveXattr{Ino: f, Name: "user.a"} }, false},
	} {
		for mode := meta.ReadWrite; mode <= meta.ReadOnly; mode++ {
			for _, logged := range []bool{false, true} {
				w := newWorld(t, 1)
				w.apply(Item{Internal: &RaiseVersion{Version: meta.ClusterV3}})
				all := w.session(1, meta.Capability{Path: "/"})
				made := w.op(all, 1, &meta.Make{Parent: root, Name: "f", Mode: meta.ModeRegular | 0o644})
				f := made.Result.(*meta.EntryResult).Attr.Ino
				w.op(all, 2, &meta.Write{Ino: f, Extents: []meta.Extent{{Len: size, Kind: meta.ExtentInline, Inline: []byte("hello")}}})
				w.op(all, 3, mkdir("d"))
				w.op(all, 4, &meta.SetXattr{Ino: f, Name: "user.a", Value: []byte("x")})
				op := c.op(f)
				covered[op.Kind()] = true
				s := w.session(2, meta.Capability{Path: "/", Mode: mode})
				var o meta.Outcome
				if logged {
					o = w.log(s, 1, op)
				} else {
					o = w.op(s, 1, op)
				}
				want := errs.Kind(0)
				switch {
				case mode == meta.ReadOnly:
					want = errs.ReadOnly
				case mode == meta.AppendOnly && !c.adds:
					want = errs.Permission
				}
				if got := o.Err; got == nil && want != 0 || got != nil && got.Kind != want {
					t.Errorf("%s, mode %v, logged %v: %+v, want kind %v", name, mode, logged, o, want)
				}
			}
		}
	}
	for k := meta.OpKind(1); !k.IsRead(); k++ {
		if meta.NewOp(k) != nil && !covered[k] {
			t.Errorf("%T is not tried", meta.NewOp(k))
		}
	}
}

// Only a session that may change everything is trusted to report late copies.
func TestLateAckByMode(t *testing.T) {
	for mode := meta.ReadWrite; mode <= meta.ReadOnly; mode++ {
		w := newWorld(t, 1)
		all := w.session(1, meta.Capability{Path: "/"})
		made := w.op(all, 1, &meta.Make{Parent: meta.RootIno, Name: "f", Mode: meta.ModeRegular})
		id := chunk.BlockID{1}
		if o := w.op(all, 2, &meta.Write{
			Ino: made.Result.(*meta.EntryResult).Attr.Ino, Extents: []meta.Extent{{Len: 9, Kind: meta.ExtentBlock, Block: id}},
			Blocks: []meta.NewBlock{{ID: id, Len: 9, Acked: []chunk.ServerID{1, 2}, Missing: []chunk.ServerID{3}}},
		}); o.Err != nil {
			t.Fatal(o.Err)
		}
		s := w.session(2, meta.Capability{Path: "/", Mode: mode})
		if o := w.op(s, 1, &meta.LateAck{Copies: []meta.BlockCopy{{ID: id, Server: 3}}}); o.Err != nil {
			t.Errorf("mode %v: %v", mode, o.Err)
		}
		v := w.view()
		left, err := tree.RepairList(v, 3, chunk.BlockID{}, 9)
		v.Release()
		if err != nil || len(left) == 0 != (mode == meta.ReadWrite) {
			t.Errorf("mode %v: %d copies are to be repaired, %v", mode, len(left), err)
		}
	}
}

func TestAppendOnlyMountRemovesCapabilities(t *testing.T) {
	for version, refused := range map[meta.ClusterVersion]bool{meta.ClusterV6: true, meta.ClusterV7: false} {
		w := newWorld(t, 1)
		w.apply(Item{Internal: &RaiseVersion{Version: version}})
		all := w.session(1, meta.Capability{Path: "/"})
		f := w.op(all, 1, &meta.Make{Parent: meta.RootIno, Name: "f", Mode: meta.ModeRegular}).Result.(*meta.EntryResult).Attr.Ino
		w.op(all, 2, &meta.SetXattr{Ino: f, Name: meta.XattrCapabilities, Value: []byte("x")})
		appender := w.session(2, meta.Capability{Path: "/", Mode: meta.AppendOnly})
		if o := w.op(appender, 1, &meta.RemoveXattr{Ino: f, Name: meta.XattrCapabilities}); (o.Err != nil) != refused {
			t.Errorf("version %d: %+v", version, o)
		}
	}
}
