package server

import (
	"fmt"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// lockedTree has locks on /mine/f, on the deleted /mine/gone, on /mine-too/secret, and on a file with a link in both directories.
type lockedTree struct {
	*world
	drive     meta.DriveInfo
	keyless   *metaclient.Client
	f, secret meta.Ino
}

func newLockedTree(t *testing.T) lockedTree {
	w, d := upgradedWorld(t)
	se := w.open(d)
	create := func(parent meta.Ino, name string, mode uint32) meta.Ino {
		return se.do(&meta.Make{Parent: parent, Name: name, Mode: mode | 0o755}).(*meta.EntryResult).Attr.Ino
	}
	lock := func(parent meta.Ino, name string) meta.Ino {
		ino := create(parent, name, meta.ModeRegular)
		se.do(&meta.SetLock{Lock: meta.FileLock{Ino: ino, Owner: 1, Kind: meta.LockExcl, Start: 5, End: 9, PID: 42}})
		return ino
	}
	other, mine := create(meta.RootIno, "mine-too", meta.ModeDir), create(meta.RootIno, "mine", meta.ModeDir)
	tree := lockedTree{world: w, drive: d, f: lock(mine, "f"), secret: lock(other, "secret")}
	se.do(&meta.Link{Ino: lock(other, "first"), Parent: mine, Name: "link"})
	lock(mine, "gone")
	se.do(&meta.Unlink{Parent: mine, Name: "gone"})
	tree.keyless = must(metaclient.New(metaclient.Config{Servers: []string{metaAddr}, Network: w.net.Host("guest")}))
	t.Cleanup(func() { tree.keyless.Close() })
	return tree
}

func (w lockedTree) tokenFor(path string) string {
	return string(w.signed(testKey, w.claims(w.drive, func(k *capability.Claims) { k.Path = path })))
}

func TestLocksStayInsideTheSubtree(t *testing.T) {
	w := newLockedTree(t)
	all := must(w.mc.Locks(w.ctx, w.drive.Name, meta.LocksCall{}))
	if len(all.Files) != 4 || len(all.Unchecked) != 1 || all.Unchecked[0] != "test:" {
		t.Fatalf("with the key: %+v", all)
	} else if u := all.Files[0].Holders[0]; u != (meta.LockUser{Mount: "test:", Author: u.Author, PID: 42, Type: "fcntl", Exclusive: true, Start: 5, Length: 5}) {
		t.Errorf("with the key: %+v", u)
	}

	list := func(token string, path meta.RawPath) (reply meta.LocksReply, err error) {
		err = w.keyless.Leader(w.ctx, 1, meta.CallLocks, &meta.LocksCall{Group: 1, Drive: w.drive.ID, Token: token, Root: "/", Path: path}, &reply)
		return reply, err
	}
	confined := must(list(w.tokenFor("/mine"), ""))
	var paths []string
	for _, f := range confined.Files {
		paths = append(paths, fmt.Sprint(f.Path, " ", f.Deleted))
	}
	if got := strings.Join(paths, ", "); got != "/mine/f false, /mine/gone true, /mine/link false" {
		t.Errorf("the token sees %s", got)
	}
	account := must(w.mc.Locks(w.ctx, w.drive.Name, meta.LocksCall{Account: "user/other"}))
	for _, reply := range []meta.LocksReply{confined, account, must(list(w.tokenFor("/"), ""))} {
		if text := fmt.Sprintf("%+v", reply); strings.Contains(text, "test:") || strings.Contains(text, "PID:42") {
			t.Errorf("another's host or process is in %s", text)
		}
	}
	_, err := list(w.tokenFor("/mine"), "/mine/../mine-too")
	wantError(t, err, errs.Access, "outside")
	if reply, err := list("", ""); err == nil {
		t.Errorf("without a token: %+v", reply)
	}
}

func TestLocksOfOnePath(t *testing.T) {
	w := newLockedTree(t)
	se := w.open(w.drive)
	se.do(&meta.Make{Parent: meta.RootIno, Name: "idle", Mode: meta.ModeRegular})
	se.do(&meta.Make{Parent: meta.RootIno, Name: "db", Mode: meta.ModeDir})
	shm := se.do(&meta.Make{Parent: meta.RootIno, Name: "db-shm", Mode: meta.ModeRegular}).(*meta.EntryResult).Attr.Ino
	se.do(&meta.SetLock{Lock: meta.FileLock{Ino: shm, Owner: meta.MountLockOwner, Kind: meta.LockExcl, End: 1}})
	check := func(call meta.LocksCall, want string) {
		t.Helper()
		var paths []string
		for _, f := range must(w.mc.Locks(w.ctx, w.drive.Name, call)).Files {
			paths = append(paths, f.Path)
		}
		if got := strings.Join(paths, " "); got != want {
			t.Errorf("%+v lists %q, want %q", call, got, want)
		}
	}
	for _, locked := range []string{"/mine/f", "/mine/gone", "/mine/link", "/mine-too/first", "/db-shm"} {
		check(meta.LocksCall{Path: meta.RawPath(locked)}, locked)
	}
	check(meta.LocksCall{Path: "/idle"}, "")
	check(meta.LocksCall{Path: "/db"}, "/db-shm")
	check(meta.LocksCall{Root: "/db"}, "") // /db-shm is outside of the subtree

	for _, missing := range []meta.RawPath{"/mnt/work/mine/f", "/idle/below"} {
		_, err := w.keyless.Locks(w.ctx, w.drive.Name, meta.LocksCall{Group: 1, Drive: w.drive.ID, Token: w.tokenFor("/"), Path: missing})
		wantError(t, err, errs.NotExist, "has no path")
	}
	_, err := w.keyless.Locks(w.ctx, "other", meta.LocksCall{Group: 1, Drive: w.drive.ID, Token: w.tokenFor("/")})
	wantError(t, err, errs.Invalid, "the token is for")
}

func TestTokensCheckOnlyFilesOfTheirSubtree(t *testing.T) {
	w := newLockedTree(t)
	check := func(path string, ino meta.Ino) error {
		call := meta.CheckUnusedCall{Group: 1, Drive: w.drive.ID, Token: w.tokenFor(path), Files: []meta.ReplacedFile{{Ino: ino, Path: "/mine/f"}}}
		return w.keyless.Leader(w.ctx, 1, meta.CallCheckUnused, &call, new(meta.CheckUnusedReply))
	}
	wantError(t, check("/mine", w.f), errs.Busy, "in use")
	wantError(t, check("/", w.secret), errs.Busy, "in use")
	for _, ino := range []meta.Ino{w.secret, meta.RootIno, 1 << 40} {
		wantError(t, check("/mine", ino), errs.Refused, "not in the token's subtree")
	}
}
