package pathfs

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	// lockWait is how long LockShared waits for a program's lock on the file.
	lockWait      = 2 * time.Second
	unlockTimeout = time.Minute
	// rematches bounds how often a conditional change moves on to a newer file.
	rematches = 16
)

// ErrChanged is the failure of a conditional change whose file was written, replaced or removed first.
var ErrChanged error = errs.E("", errs.Again, "the file was changed or removed during the call; try again", nil)

// Match is a regular file as it was when it met a condition of the caller, such as having an ETag.
type Match struct {
	Place
	File meta.Attr
}

// Rematch evaluates the caller's condition for the file that has the name now.
type Rematch func() (Match, error)

// CommitIf is Commit with Replace, provided that the old file is still as m describes it. The servers
// check that in the same step as the replacement, and also see the writes that mounts still buffer. If the
// file has changed, CommitIf tries the result of again, or without again fails with ErrChanged.
// Unlike Commit, it waits for the locks on the old file: see LockShared.
func (t *Tree) CommitIf(ctx context.Context, d *Draft, m Match, again Rematch) (a meta.Attr, _ error) {
	if err := t.InheritAccess(ctx, m.Place, d.Ino()); err != nil {
		return a, err
	}
	if err := d.Sync(ctx); err != nil {
		return a, explain(ctx, err)
	}
	if d.replacesAtOnce() {
		err := t.ifUnchanged(ctx, m, again, func(m Match) (err error) {
			a, err = d.replace(ctx, m.Place, meta.IfUnchanged(m.File))
			return err
		})
		return a, err
	}
	dir := m.Dir.Ino
	err := d.Stage(ctx, dir, func(temp string) error {
		return t.ifUnchanged(ctx, m, again, func(m Match) (err error) {
			op := renaming(dir, temp, m.Place, Replace)
			op.If = meta.IfUnchanged(m.File)
			a, err = t.attrs(ctx, op)
			return err
		})
	})
	return a, err
}

// RemoveIf removes a file under the condition that CommitIf describes.
func (t *Tree) RemoveIf(ctx context.Context, m Match, again Rematch) error {
	return t.ifUnchanged(ctx, m, again, func(m Match) error {
		return t.Do(ctx, &meta.Unlink{Parent: m.Dir.Ino, Name: m.Name, If: meta.IfUnchanged(m.File)})
	})
}

// ifUnchanged calls change, which fails with errs.Exist if its condition does not hold, while the file is locked.
func (t *Tree) ifUnchanged(ctx context.Context, m Match, again Rematch, change func(Match) error) error {
	for attempt := 0; ; attempt++ {
		unlock, err := t.LockShared(ctx, m.File.Ino)
		if err == nil {
			err = change(m)
		}
		if err := unlock(); err != nil && t.Log != nil {
			t.Log.Warn("cannot unlock a file; the lock ends with the session", "path", m.path(), "inode", uint64(m.File.Ino), "err", err)
		}
		if !errs.Is(err, errs.Exist) && !IsGone(err) {
			return err
		} else if again == nil || attempt == rematches {
			return ErrChanged
		}
		if m, err = again(); err != nil {
			return err
		}
	}
}

// AwaitUnused fails with errs.WouldBlock if a program on a mount keeps a file locked or open for writing
// for 2 s. Such a program would go on writing to the old file after a replacement, and lose that data.
func (t *Tree) AwaitUnused(ctx context.Context, m Match) error {
	for start := time.Now(); ; {
		err := t.client.CheckUnused(ctx, meta.ReplacedFile{Ino: m.File.Ino, Path: meta.RawPath(m.path())}) // waits a little itself
		switch {
		case errs.Is(err, errs.Refused): // an older server cannot tell; a bad token fails the replacement too
			return nil
		case !errs.Is(err, errs.Busy):
			return explain(ctx, err)
		case time.Since(start) >= lockWait:
			return errs.E("", errs.WouldBlock, "a program on a mount has locked the file, or has it open for writing", nil)
		}
	}
}

// LockShared takes both kinds of shared lock on a file. So a change that is made before unlock does not
// fall between the read and the write of a program that locks the file on a mount. It fails with
// errs.WouldBlock if such a program keeps its lock for 2 s. Call unlock also after an error.
func (s *Scope) LockShared(ctx context.Context, ino meta.Ino) (unlock func() error, _ error) {
	owner := rand.Uint64()
	locks := []meta.FileLock{{Ino: ino, Owner: owner, Flock: true, End: meta.LockEOF}, {Ino: ino, Owner: owner, End: meta.MaxLockOffset}}
	unlock = func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
		defer cancel()
		return errors.Join(s.Do(ctx, &meta.SetLock{Lock: locks[0]}), s.Do(ctx, &meta.SetLock{Lock: locks[1]}))
	}
	waiting, cancel := context.WithTimeout(ctx, lockWait)
	defer cancel()
	for _, lock := range locks {
		lock.Kind = meta.LockShared
		if err := s.Do(waiting, &meta.SetLock{Lock: lock, Wait: true}); errs.Is(err, errs.Timeout) || errs.Is(err, errs.Deadlock) {
			return unlock, errs.E("", errs.WouldBlock, "a program on a mount has locked the file", nil).WithHint("try again")
		} else if err != nil {
			return unlock, err
		}
	}
	return unlock, nil
}
