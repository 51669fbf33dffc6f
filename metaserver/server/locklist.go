package server

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// maxLockUsers bounds the holders and the waiters of one file, and the unchecked mounts, in a reply.
const maxLockUsers = 100

// lockService lists the file locks of drives.
type lockService struct{ replicas *replicaSet }

func (s *lockService) list(ctx context.Context, q *meta.LocksCall) (*meta.LocksReply, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	withToken := q.Token != "" || !rpc.HoldsKey(ctx)
	if withToken {
		k, err := read(h.view, func(v kv.View) (capability.Claims, error) {
			return h.guard.checkCaller(v, q.Drive, q.Token, meta.ReadOnly)
		})
		if err != nil {
			return nil, err
		}
		q.Root, q.Account = meta.RawPath(k.Path), new(factsOf(&k)).Author()
	}
	q.Root = meta.RawPath(path.Clean("/" + string(q.Root)))
	q.Path = meta.RawPath(path.Clean("/" + string(cmp.Or(q.Path, q.Root))))
	if !planner.Within(string(q.Path), string(q.Root)) {
		return nil, errs.E("", errs.Access, fmt.Sprintf("%.300q is outside of %.300q", q.Path, q.Root), nil).WithHint("give the path from the root of the drive")
	}
	answer, err := h.calls.ask(ctx, "drive.locks", func(token core.Token) core.Event { return core.FindLocks{Token: token, Drive: q.Drive} })
	if err != nil {
		return nil, err
	} else if answer.(core.LocksFound).Err != nil {
		return nil, h.leadingError()
	}
	report := &lockReport{call: q, found: answer.(core.LocksFound)}
	reply, err := read(h.view, report.render)
	// A mount may not have sent the creation of a locked file, or of the listed path, yet.
	// A token must not make others flush at will.
	if report.hasUnknownFiles && !withToken && h.clusterVersion() >= meta.GateFlushDrive {
		return read(s.replicas.flushed(ctx, q.Group, meta.Version{Drive: q.Drive}), report.render)
	}
	return reply, err
}

// lockReport turns inodes and sessions into the paths and names that a caller may see.
type lockReport struct {
	call            *meta.LocksCall
	found           core.LocksFound
	hasUnknownFiles bool
}

func (r *lockReport) render(v kv.View) (*meta.LocksReply, error) {
	d, err := state.LoadDrive(v, r.call.Drive)
	if err != nil {
		return nil, err
	}
	reply := &meta.LocksReply{Files: []meta.LockedFile{}}
	files, sessions := map[meta.Ino]*meta.LockedFile{}, sessionCache{}
	for _, e := range r.found.Locks {
		f := files[e.Lock.Ino]
		if f == nil {
			f = &meta.LockedFile{Holders: []meta.LockUser{}, Waiters: []meta.LockUser{}}
			files[e.Lock.Ino] = f
			if f.Path, f.Deleted, err = r.pathOf(v, d.Space(), e.Lock.Ino); errs.Is(err, errs.Stale) {
				r.hasUnknownFiles = true
			} else if err != nil {
				return nil, err
			}
		}
		list := &f.Holders
		if e.Waiting {
			list = &f.Waiters
		}
		if se, err := sessions.find(v, e.Session); err != nil {
			return nil, err
		} else if se != nil && f.Path != "" {
			if len(*list) == maxLockUsers {
				reply.Truncated = true
			} else {
				*list = append(*list, r.describe(se, e.Lock))
			}
		}
	}
	for _, f := range files {
		if len(f.Holders)+len(f.Waiters) > 0 {
			reply.Files = append(reply.Files, *f)
		}
	}
	if len(reply.Files) == 0 && r.call.Path != r.call.Root {
		if err := r.checkPathExists(v, d.Space()); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(reply.Files, func(a, b meta.LockedFile) int {
		return cmp.Or(cmp.Compare(min(len(b.Waiters), 1), min(len(a.Waiters), 1)), cmp.Compare(a.Path, b.Path))
	})
	var more bool
	if reply.Files, more, err = firstPage(reply.Files); err != nil {
		return nil, err
	}
	reply.Truncated = reply.Truncated || more
	reply.Unchecked, err = r.uncheckedMounts(v, sessions)
	return reply, err
}

// pathOf returns "" for a file that the call does not select. The path of a SQLite database also
// selects its -shm file, which has the lock that keeps other mounts out.
func (r *lockReport) pathOf(v kv.View, space tree.Space, ino meta.Ino) (name string, deleted bool, err error) {
	name, deleted, err = space.PathWithin(v, string(r.call.Path), ino)
	if shm := string(r.call.Path) + "-shm"; err == nil && name == "" && planner.Within(shm, string(r.call.Root)) {
		if name, deleted, err = space.PathWithin(v, shm, ino); name != shm {
			name = ""
		}
	}
	return name, deleted, err
}

// checkPathExists refuses a mistyped path, for which an empty list would say that the file is not locked.
func (r *lockReport) checkPathExists(v kv.View, space tree.Space) error {
	_, err := space.ResolvePath(v, string(r.call.Path))
	if !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.NotDir) {
		return err
	}
	r.hasUnknownFiles = true
	return errs.E("", errs.NotExist, fmt.Sprintf("the drive has no path %.300q", r.call.Path), nil).
		WithHint("give the path from the root of the drive, without the mount point or symbolic links")
}

// uncheckedMounts leaves out the mounts that cannot reach the listed path.
func (r *lockReport) uncheckedMounts(v kv.View, sessions sessionCache) (names []string, _ error) {
	for _, id := range r.found.Unchecked {
		se, err := sessions.find(v, id)
		if err != nil || len(names) == maxLockUsers {
			return names, err
		} else if se == nil {
			continue
		}
		switch mounted, listed := cmp.Or(se.Path, "/"), string(r.call.Path); {
		case !planner.Within(mounted, listed) && !planner.Within(listed, mounted):
		case r.maySee(se):
			names = append(names, nameOfMount(se))
		default:
			names = append(names, "a mount")
		}
	}
	return names, nil
}

// maySee reports whether the caller may learn where a mount is, and which processes use it.
func (r *lockReport) maySee(se *state.Session) bool {
	isOthersHost := r.call.Account != "" && se.Token.Labels[meta.LabelWorkload] == "" && se.Token.Author() != r.call.Account
	return planner.Within(cmp.Or(se.Path, "/"), string(r.call.Root)) && !isOthersHost
}

var lockTypes = map[meta.LockPurpose]string{
	meta.PurposeProgram:       meta.LockTypeProgram,
	meta.PurposeSharedPages:   meta.LockTypeSharedPages,
	meta.PurposeDatabaseLease: meta.LockTypeTurn,
	meta.PurposeDatabaseGuard: meta.LockTypeDatabase,
}

func (r *lockReport) describe(se *state.Session, l meta.FileLock) meta.LockUser {
	author := history.AuthorOf(&se.Token, se.Client)
	public := history.PublicName(author)
	u := meta.LockUser{Mount: public, Author: public, Exclusive: l.Kind == meta.LockExcl}
	if r.maySee(se) {
		u.Mount, u.Author, u.PID = nameOfMount(se), history.FullName(author), l.PID
	}
	switch purpose := l.Purpose(); {
	case purpose != meta.PurposeApplication:
		u.Type = lockTypes[purpose]
	case l.Flock:
		u.Type = meta.LockTypeFlock
	default:
		u.Type, u.Start = meta.LockTypeFcntl, l.Start
		if l.End < meta.MaxLockOffset { // the kernel's largest offset means the end of the file
			u.Length = l.End - l.Start + 1
		}
	}
	return u
}

// nameOfMount cuts the name, which a client chooses, so that replies stay small.
func nameOfMount(se *state.Session) string {
	return fmt.Sprintf("%.200s", meta.MountName(se.Token.Labels[meta.LabelWorkload], se.Client))
}

// sessionCache reads each session once.
type sessionCache map[meta.SessionID]*state.Session

// find returns nil for a session that has ended.
func (c sessionCache) find(v kv.View, id meta.SessionID) (*state.Session, error) {
	if _, known := c[id]; !known {
		se, err := state.FindSession(v, id)
		if errs.Is(err, errs.Expired) {
			c[id] = nil
		} else if err != nil {
			return nil, err
		} else {
			c[id] = &se
		}
	}
	return c[id], nil
}
