package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// ErrSessionLost says that a session has expired. To continue a Job, give it new sessions and call Run again.
var ErrSessionLost = errs.E("", errs.Expired, "the session with the servers has ended", nil).WithHint("repeat the command to continue")

// partialPrefix starts the name of a large file during its upload. A file without a name would end with its session.
const partialPrefix = pathfs.TempPrefix + "part-"

// partialName is the same in every run, so a run replaces what a killed run has left.
func partialName(name string) string {
	return fmt.Sprintf("%s%.12x", partialPrefix, sha256.Sum256([]byte(name)))
}

// unfinished records what a lost session may leave on the destination drive. Safe for concurrent use.
type unfinished struct {
	inPlace digestSet // the path and inode of each file that had its name before its data

	mu       sync.Mutex         // guards the fields below; leaf
	dirs     map[string]bool    // the directories that were written to
	partials map[string]partial // by the path of the partial file
}

// partial is a file that has a prefix of a source, because a session publishes writes in order.
type partial struct {
	file   meta.Attr
	source entry
}

func (p partial) is(a meta.Attr) bool { return a.Ino == p.file.Ino && a.Btime == p.file.Btime }

func (u *unfinished) addDir(name string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.dirs[name] = true
}

func (u *unfinished) partialAt(name string) (p partial, found bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	p, found = u.partials[name]
	return p, found
}

// removeLeftovers deletes the temporary names of lost sessions, and the files whose data never arrived.
// It keeps the partial files, unless the copy is over.
func (u *unfinished) removeLeftovers(ctx context.Context, d Drive, over bool) error {
	var group errgroup.Group
	group.SetLimit(workers)
	for name := range u.dirs {
		group.Go(func() error {
			if err := u.cleanDir(ctx, d, name, over); !pathfs.IsGone(err) && !errs.Is(err, errs.NotDir) {
				return err
			}
			return nil
		})
	}
	return group.Wait()
}

func (u *unfinished) cleanDir(ctx context.Context, d Drive, name string, over bool) error {
	s := d.Tree()
	defer s.Release()
	dir, err := d.Resolve(ctx, s, name)
	if err != nil {
		return err
	}
	for e, err := range s.Entries(ctx, dir.Ino) {
		if err != nil {
			return err
		}
		file := path.Join(name, e.Name)
		p, _ := u.partialAt(file)
		if pathfs.IsOwnTempName(e.Name) || p.is(e.Attr) && (over || e.Attr.Nlink > 1) ||
			e.Attr.Size == 0 && u.inPlace.has(file, uint64(e.Attr.Ino)) {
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
	if len(u.dirs) == 0 {
		u.dirs, u.partials = map[string]bool{}, map[string]partial{}
		return work(ctx)
	}
	err := u.removeLeftovers(ctx, d, false)
	if err == nil {
		err = work(ctx)
	}
	if context.Cause(ctx) == error(ErrSessionLost) || d.sessionLost(ctx, err) {
		return ErrSessionLost
	}
	if ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
	}
	cleanupErr := u.removeLeftovers(ctx, d, true)
	return cmp.Or(err, cleanupErr)
}

// cleanupTimeout bounds the removal of partial files after an interrupt.
const cleanupTimeout = 5 * time.Second

// putResumable writes a file under its partialName. The final name is a link to the inode, not a rename,
// because another copy of the same file may take the partial name at any time.
func (d *driveDir) putResumable(ctx context.Context, c *content) error {
	s, temp := d.held.Sub(), d.place(partialName(c.name))
	defer s.Release()
	draft, err := d.openPartial(ctx, s, temp, c)
	if err != nil {
		return err
	}
	if err = d.fill(ctx, s, draft.File, c); err == nil {
		_, err = s.Commit(ctx, draft, d.place(c.name), pathfs.Replace)
	}
	if err != nil { // the next attempt counts the whole file
		c.progress.Bytes.Add(-c.counted)
	}
	if err != nil && d.drive.sessionLost(ctx, err) {
		return err
	}
	if ctx.Err() != nil {
		if context.Cause(ctx) != error(ErrSessionLost) {
			s.Discard(ctx, temp)
		}
		return ctx.Err()
	}
	now, removeErr := s.At(ctx, temp)
	if removeErr == nil && now.Ino == draft.Ino() {
		removeErr = s.Unlink(ctx, temp)
	}
	if pathfs.IsGone(removeErr) {
		return err
	}
	return cmp.Or(err, removeErr)
}

// checkedTail is how much of the end of a partial file is compared, in case another program has appended to it.
const checkedTail = 4 << 10

// openPartial continues the partial file of a lost session, and sets c.resumeAt, or else starts a new file.
func (d *driveDir) openPartial(ctx context.Context, s *pathfs.Tree, temp pathfs.Place, c *content) (*pathfs.Draft, error) {
	u, name, probe := d.drive.unfinished, path.Join(d.path, temp.Name), s.Sub()
	defer probe.Release() // a held file would keep its space
	found, err := probe.At(ctx, temp)
	if err == nil {
		p, _ := u.partialAt(name)
		if p.is(found) && c.id == p.source.id && c.isUnchanged(p.source) && found.Size <= c.size {
			tail := min(found.Size, checkedTail)
			if equalRanges(ctx, c.from, driveFile{probe, probe.Open(found.Ino), d.drive}, found.Size-tail, tail) {
				c.resumeAt, c.counted = found.Size, int64(min(found.Bytes, found.Size))
				c.progress.Bytes.Add(c.counted)
				return s.ReopenDraft(ctx, temp, found.Ino)
			}
		}
		err = probe.Unlink(ctx, temp)
	}
	if err != nil && !pathfs.IsGone(err) {
		return nil, err
	}
	old, err := probe.At(ctx, d.place(c.name))
	if err != nil && !pathfs.IsGone(err) {
		return nil, err
	}
	draft, attr, err := s.NewNamedDraft(ctx, temp, old)
	u.mu.Lock()
	defer u.mu.Unlock()
	u.partials[name] = partial{attr, c.entry}
	return draft, err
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
