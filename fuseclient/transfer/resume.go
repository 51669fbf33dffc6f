package transfer

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// ErrSessionLost says that a session has expired. To continue a Job, give it new sessions and call Run again.
var ErrSessionLost = errs.E("", errs.Expired, "the session with the servers has ended", nil).WithHint("repeat the command to continue")

// cleanupTimeout bounds the removal of partial files after an interrupt.
const cleanupTimeout = 5 * time.Second

// unfinished records what a lost session may leave on the destination drive. Safe for concurrent use.
type unfinished struct {
	partials partials
	syncs    groupSync

	mu   sync.Mutex      // guards dirs; leaf
	dirs map[string]bool // the directories that were written to
}

func (u *unfinished) addDir(name string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.dirs[name] = true
}

// removeTempNames deletes the names under which lost sessions were about to replace files.
func (u *unfinished) removeTempNames(ctx context.Context, d Drive) error {
	var group errgroup.Group
	group.SetLimit(workers)
	for name := range u.dirs {
		group.Go(func() error {
			if err := cleanDir(ctx, d, name); !pathfs.IsGone(err) && !errs.Is(err, errs.NotDir) {
				return err
			}
			return nil
		})
	}
	return group.Wait()
}

func cleanDir(ctx context.Context, d Drive, name string) error {
	s := d.Tree()
	defer s.Release()
	dir, err := d.Resolve(ctx, s, name)
	if err != nil {
		return err
	}
	for e, err := range s.Names(ctx, dir.Ino) {
		if err != nil {
			return err
		}
		if pathfs.IsOwnTempName(e.Name) {
			if err := s.Unlink(ctx, pathfs.Place{Dir: dir, Name: e.Name}); err != nil && !pathfs.IsGone(err) {
				return err
			}
			if err := s.Do(ctx, &meta.SetAttr{Ino: dir.Ino, Set: meta.SetMtime, Mtime: dir.Mtime}); err != nil {
				return err
			}
		}
	}
	return nil
}

// track runs work, and cleans up after the earlier calls, which have lost their sessions.
func (u *unfinished) track(ctx context.Context, d Drive, work func(context.Context) error) error {
	if u.dirs == nil {
		u.dirs = map[string]bool{}
	}
	u.partials.beginSession()
	err := u.removeTempNames(ctx, d)
	if err == nil {
		err = work(ctx)
	}
	failure := cmp.Or(context.Cause(ctx), err)
	if failure == error(ErrSessionLost) || d.sessionChanged() || err != nil && d.sessionLost(ctx, err) {
		return ErrSessionLost
	}
	if ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
	}
	cleanupErr := u.partials.releaseAll(ctx, d, errs.Is(failure, errs.Quota) || errs.Is(failure, errs.NoSpace))
	return cmp.Or(err, cleanupErr)
}

func (d Drive) sessionChanged() bool { return d.Client.CurrentSession() != d.Client.Session() }

// sessionLost reports whether the first session has ended. A chunk server can say so before the client knows,
// so it reads the root, which waits for the metadata servers once the leases have run out.
func (d Drive) sessionLost(ctx context.Context, failure error) bool {
	_, _ = d.Tree().Stat(ctx, d.Client.RootIno())
	return d.sessionChanged() || isExpiry(failure) || isExpiry(d.Client.Lost())
}

func isExpiry(err error) bool {
	for ; err != nil; err = errors.Unwrap(err) {
		if errs.Is(err, errs.Expired) {
			return true
		}
	}
	return false
}
