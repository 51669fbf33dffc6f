package kernel

import (
	"encoding/binary"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestConfig(t *testing.T) {
	c, err := Config{Dir: "/x"}.withDefaults()
	if err != nil || c.Root != meta.RootIno || c.MaxWrite != 1<<20 || c.Source == "" || c.IdleReaders < 2 || c.Spin != 0 {
		t.Errorf("defaults %+v %v", c, err)
	}
	for name, c := range map[string]Config{
		"no directory":    {},
		"tiny MaxWrite":   {Dir: "/x", MaxWrite: 100},
		"large MaxWrite":  {Dir: "/x", MaxWrite: 2 << 20},
		"long spin":       {Dir: "/x", Spin: 1e9},
		"negative spin":   {Dir: "/x", Spin: -1},
		"negative limit":  {Dir: "/x", MaxRunning: -1},
		"huge background": {Dir: "/x", MaxBackground: 1 << 16},
	} {
		if _, err := c.withDefaults(); !errs.Is(err, errs.Usage) {
			t.Errorf("%s: %v, want usage", name, err)
		}
	}
}

func TestSetAttrOp(t *testing.T) {
	for _, c := range []struct {
		name  string
		valid uint32
		set   uint32
	}{
		{"nothing", fuse.FATTR_CTIME | fuse.FATTR_FH | fuse.FATTR_LOCKOWNER, 0},
		{"chown of neither", 0, meta.KillPriv},
		{"mode", fuse.FATTR_MODE, meta.SetMode},
		{"owner kills", fuse.FATTR_UID | fuse.FATTR_GID, meta.SetUID | meta.SetGID | meta.KillPriv},
		{"owner and mode", fuse.FATTR_GID | fuse.FATTR_MODE, meta.SetGID | meta.SetMode},
		{"size", fuse.FATTR_SIZE | fuse.FATTR_FH, meta.SetSize},
		{"size kills", fuse.FATTR_SIZE | fuse.FATTR_KILL_SUIDGID, meta.SetSize | meta.KillPriv},
		{"times", fuse.FATTR_ATIME | fuse.FATTR_MTIME, meta.SetAtime | meta.SetMtime},
		{"now", fuse.FATTR_ATIME | fuse.FATTR_ATIME_NOW | fuse.FATTR_MTIME | fuse.FATTR_MTIME_NOW,
			meta.SetAtimeNow | meta.SetMtimeNow},
	} {
		in := &fuse.SetAttrIn{SetAttrInCommon: fuse.SetAttrInCommon{Valid: c.valid, Mode: 0o104755, Atime: 5, Atimensec: 6}}
		op := setAttrOp(9, in)
		if op.Set != c.set || op.Ino != 9 || op.Mode != 0o4755 {
			t.Errorf("%s: set %#x (mode %o), want %#x", c.name, op.Set, op.Mode, c.set)
		}
		if c.set&meta.SetAtime != 0 && op.Atime != 5e9+6 {
			t.Errorf("%s: atime %d", c.name, op.Atime)
		}
	}
}

func TestTimes(t *testing.T) {
	for _, ns := range []int64{0, 1, -1, 1e9, -1e9, -3e9 + 4, math.MaxInt64 - 1e9, math.MinInt64 + 2e9} {
		if sec, n := splitTime(ns); joinTime(sec, n) != ns || n >= 1e9 {
			t.Errorf("%d became %d.%d", ns, int64(sec), n)
		}
	}
	if joinTime(1<<40, 0) != math.MaxInt64 || joinTime(1<<63, 0) != math.MinInt64 {
		t.Error("times out of range must saturate")
	}
}

func TestMayOpen(t *testing.T) {
	const rd, wr, rw = syscall.O_RDONLY, syscall.O_WRONLY, syscall.O_RDWR
	for _, c := range []struct {
		mode  uint32
		cred  meta.Cred
		flags uint32
		want  bool
	}{
		{0o000, meta.Cred{UID: 0}, rw, true},
		{0o600, meta.Cred{UID: 5}, rw, true},
		{0o400, meta.Cred{UID: 5}, wr, false},
		{0o066, meta.Cred{UID: 5, GID: 6}, rd, false}, // the owner's bits bind the owner
		{0o060, meta.Cred{UID: 9, GID: 6}, rw, true},
		{0o006, meta.Cred{UID: 9, GID: 6}, rw, false},
		{0o006, meta.Cred{UID: 9, GID: 9}, rd, false}, // could be a member of the group
		{0o044, meta.Cred{UID: 9, GID: 9}, rd, true},
		{0o044, meta.Cred{UID: 9, GID: 9}, rd | syscall.O_TRUNC, false},
	} {
		a := &meta.Attr{Mode: meta.ModeRegular | c.mode, UID: 5, GID: 6}
		if got := mayOpen(a, c.cred, c.flags); got != c.want {
			t.Errorf("mode %03o, %+v, flags %#x: %v", c.mode, c.cred, c.flags, got)
		}
	}
}

func procStatus(pnd, shd, blk string) string {
	return "Name:\tx\nSigQ:\t0/1\nSigPnd:\t" + pnd + "\nShdPnd:\t" + shd + "\nSigBlk:\t" + blk + "\n"
}

func TestStopPending(t *testing.T) {
	const none = "0000000000000000"
	for _, c := range []struct {
		name, status string
		want         bool
	}{
		{"none", procStatus(none, none, none), false},
		{"SIGKILL", procStatus("0000000000000100", none, none), true},
		{"SIGINT of the process", procStatus(none, "0000000000000002", none), true},
		{"SIGINT blocked", procStatus(none, "0000000000000002", "0000000000000002"), false},
		{"SIGCHLD", procStatus("0000000000010000", none, none), false},
		{"SIGURG, SIGALRM", procStatus("0000000000402000", none, none), false},
		{"unreadable", procStatus("zz", none, none), true},
		{"incomplete", "SigPnd:\t" + none + "\n", true},
	} {
		if got := stopPending([]byte(c.status)); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

// reply makes a reply with a body.
func reply(errno int32, body []byte) []byte {
	b := errorReply(1, syscall.Errno(errno))
	return append(b, body...)
}

func entryOut(node uint64) []byte {
	b := make([]byte, entryOutBytes)
	binary.NativeEndian.PutUint64(b, node)
	return b
}

func direntPlus(node uint64, name string) []byte {
	b := append(entryOut(node), make([]byte, entryBytes(name, false))...)
	binary.NativeEndian.PutUint32(b[entryOutBytes+direntNameAt:], uint32(len(name)))
	copy(b[entryOutBytes+direntBytes:], name)
	return b
}

func TestParseReplyRefs(t *testing.T) {
	page := slices.Concat(direntPlus(0, "."), direntPlus(0, ".."), direntPlus(7, strings.Repeat("n", 255)), direntPlus(8, "x"))
	for _, c := range []struct {
		name  string
		op    uint32
		reply []byte
		want  replyRefs
	}{
		{"lookup", opLookup, reply(0, entryOut(5)), replyRefs{nodes: []nodeRef{{node: 5, dentry: dentryID(3, "f")}}}},
		{"negative lookup", opLookup, reply(0, entryOut(0)), replyRefs{}},
		{"failed lookup", opLookup, reply(2, nil), replyRefs{}},
		{"create", opCreate, reply(0, append(entryOut(5), make([]byte, 16)...)), replyRefs{nodes: []nodeRef{{node: 5, dentry: dentryID(3, "f")}}, opened: 5}},
		{"open", opOpen, reply(0, make([]byte, 16)), replyRefs{opened: 3}},
		{"failed open", opOpen, reply(5, nil), replyRefs{}},
		{
			"listing", opReadDirPlus, reply(0, page),
			replyRefs{nodes: []nodeRef{{node: 7, dentry: dentryID(3, strings.Repeat("n", 255))}, {node: 8, dentry: dentryID(3, "x")}}},
		},
		{"read", opRead, reply(0, entryOut(5)), replyRefs{}},
	} {
		if got := parseReplyRefs(header{op: c.op, node: 3}, &meta.Lookup{Name: "f"}, c.reply); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
	}
}

// parseReplyRefs reads exactly the references that go-fuse writes.
func TestReplyRefsMatchGoFuse(t *testing.T) {
	body := make([]byte, 4096)
	list := fuse.NewDirEntryList(body, 0)
	f := &fileSystem{conn: &conn{holds: newHolds()}}
	w := &dirWriter{f: f, out: list, free: len(body), plus: true}
	w.writeDots(offStart, 1)
	var want []nodeRef
	for i := 0; ; i++ {
		e := meta.DirEntry{Name: strings.Repeat("e", 1+i*7%255), Cookie: uint64(i + 10), Attr: meta.Attr{Ino: meta.Ino(i + 100), Mode: meta.ModeRegular}}
		if i%2 > 0 {
			e.Attr.Mode = meta.ModeDir
		}
		if !w.writeGroup([]meta.DirEntry{e}, nil) {
			break
		}
		want = append(want, nodeRef{uint64(e.Attr.Ino), dentryID(0, e.Name), e.Attr.IsDir()})
	}
	if got := len(list.Bytes()) + w.free; got != len(body) {
		t.Errorf("written and left are %d bytes of %d", got, len(body))
	}
	if g := parseReplyRefs(header{op: opReadDirPlus}, nil, reply(0, list.Bytes())); !slices.Equal(g.nodes, want) {
		t.Errorf("counted %v, want %v", g.nodes, want)
	}
}

// TestEqualCookiesStayTogether: entries of one cookie go into a reply all or
// none.
func TestEqualCookiesStayTogether(t *testing.T) {
	g := []meta.DirEntry{{Name: "a", Cookie: 9, Attr: meta.Attr{Ino: 100}}, {Name: "b", Cookie: 9, Attr: meta.Attr{Ino: 101}}}
	buf := make([]byte, entryBytes("a", false)*2-1)
	w := &dirWriter{f: &fileSystem{conn: new(conn)}, out: fuse.NewDirEntryList(buf, 0), free: len(buf)}
	if w.writeGroup(g, nil) || len(w.out.Bytes()) != 0 || w.free != len(buf) {
		t.Error("a group was split")
	}
	if !w.writeGroup(g[:1], nil) {
		t.Error("what fits must be written")
	}
}

func TestNodes(t *testing.T) {
	n := nodeTable{m: map[uint64]*node{}, open: map[uint64]bool{}}
	n.addRefs(replyRefs{nodes: []nodeRef{{node: 5}, {node: 5}, {node: 6}}, opened: 5})
	n.forget(5, 1)
	n.forget(6, 9) // more than were given, which must not underflow
	if n.lookups(5) != 1 || n.lookups(6) != 0 {
		t.Errorf("%v", n.m)
	}
	n.closeHandle(5)
	if got := n.drain(); len(got) != 1 || *got[5] != (node{lookups: 1, lastUse: 4}) || len(n.m) != 0 {
		t.Errorf("drained %v", got)
	}
}

func FuzzParseReplyRefs(f *testing.F) {
	f.Add(uint32(opReadDirPlus), reply(0, slices.Concat(direntPlus(7, "name"), direntPlus(8, ""))))
	f.Add(uint32(opCreate), reply(0, entryOut(1)))
	f.Add(uint32(opLookup), reply(2, nil))
	f.Add(uint32(opOpen), []byte{})
	f.Fuzz(func(t *testing.T, op uint32, b []byte) {
		g := parseReplyRefs(header{op: op, node: 3}, nil, b)
		if len(g.nodes) > 1+len(b)/entryOutBytes || slices.ContainsFunc(g.nodes, func(r nodeRef) bool { return r.node == 0 }) {
			t.Errorf("%v of %d bytes", g.nodes, len(b))
		}
	})
}

func FuzzStopPending(f *testing.F) {
	f.Add([]byte(procStatus("0000000000000100", "0", "0")))
	f.Add([]byte("SigPnd:"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if !stopPending(b) && strings.Count(string(b), "Sig")+strings.Count(string(b), "Shd") < 3 {
			t.Errorf("%q passes as harmless", b)
		}
	})
}

func TestExitingBySignal(t *testing.T) {
	line := func(name string, flags, code int) []byte {
		return fmt.Appendf(nil, "7 (%s) R 1 7 7 0 -1 %d%s %d\n", name, flags, strings.Repeat(" 0", statExitCode-statFlags-1), code)
	}
	for _, c := range []struct {
		stat []byte
		want bool
	}{
		{line("cat", 0x404004, 9), true},
		{line("a) R (b", 0x4, 15), true},
		{line("cat", 0x4, 2<<8), false},   // exit(2)
		{line("cat", 0x400000, 9), false}, // not exiting
		{[]byte("7 (cat) R 1"), false},
		{nil, false},
	} {
		if got := exitingBySignal(c.stat); got != c.want {
			t.Errorf("%q: %v", c.stat, got)
		}
	}
}
