package direct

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
)

// LockShared takes both kinds of shared lock on a file. So a change that is made before unlock does not
// fall between the read and the write of a program that locks the file on a mount. It fails with
// errs.WouldBlock if such a program keeps its lock for 2 s. Call unlock also after an error.
func (s *Scope) LockShared(ctx context.Context, ino meta.Ino) (unlock func() error, _ error) {
	owner := rand.Uint64()
	locks := []meta.FileLock{{Ino: ino, Owner: owner, Flock: true, End: meta.LockEOF}, {Ino: ino, Owner: owner, End: meta.ExecLockByte - 1}}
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
