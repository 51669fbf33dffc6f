package backup

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// A backup relies on blocks that no manifest names yet, so it must not overlap with a prune.
// Each writes an object and then looks for the other's, so at least one sees the other:
//
//   - A backup writes its claim, and waits until no prune has a fresh lock.
//   - Before each batch of deletions, a prune renews its lock, and stops if there is a new backup.
//
// A prune takes a backup without a fresh heartbeat for dead. It deletes the claim and then
// looks for the manifest; the backup writes the manifest and then looks for the claim. So
// one that was only paused fails. Ages are measured with the clock of the store.
const (
	claimFile     = "claim"
	heartbeatFile = "heartbeat" // empty once the backup has ended: its credentials may not allow deleting
	lockPrefix    = "prune-"    // in backupsDir

	heartbeatInterval = 20 * time.Second
	staleAfter        = 3 * time.Minute
	// batchTimeout ends a batch of deletions long before its lock is stale.
	batchTimeout = time.Minute
	// releasedStaleAfter is for backups by release da1075a, which have no heartbeat.
	releasedStaleAfter = 24 * time.Hour
	cleanupTimeout     = 5 * time.Second
)

func (r *Repository) putText(ctx context.Context, name, text string) error {
	_, err := r.store.put(ctx, name, strings.NewReader(text), int64(len(text)))
	return err
}

// stamp writes an empty object, and returns the time of the store.
func (r *Repository) stamp(ctx context.Context, name string) (time.Time, error) {
	if err := r.putText(ctx, name, ""); err != nil {
		return time.Time{}, err
	}
	object, err := r.store.stat(ctx, name)
	return object.written, err
}

// claim keeps prunes away from a new backup until release.
func (r *Repository) claim(ctx context.Context, id string) (release func(), err error) {
	const running = "running\n"
	heartbeat := backupDir(id) + "/" + heartbeatFile
	now, err := r.stamp(ctx, backupDir(id)+"/"+claimFile)
	if err != nil {
		return nil, err
	}
	beating, stop := context.WithCancel(ctx)
	var beats sync.WaitGroup
	beats.Go(func() {
		for retry.Sleep(beating, heartbeatInterval) == nil {
			_ = r.putText(beating, heartbeat, running) // commit finds out if that mattered
		}
	})
	release = func() {
		stop()
		beats.Wait()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		_ = r.putText(ctx, heartbeat, "") // otherwise it becomes stale
	}
	if err := r.awaitPrunes(ctx, now); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// awaitPrunes waits for the batches that may have begun before a claim was written.
func (r *Repository) awaitPrunes(ctx context.Context, claimed time.Time) error {
	for start, first := time.Now(), true; time.Since(start) < staleAfter; first = false {
		now := claimed.Add(time.Since(start))
		objects, err := r.store.objects(ctx, backupsDir)
		if err != nil || !slices.ContainsFunc(objects, func(o namedObject) bool { return o.isLock() && now.Sub(o.written) < staleAfter }) {
			return err
		}
		if first && r.Waiting != nil {
			r.Waiting()
		}
		if err := retry.Sleep(ctx, 250*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

func (o namedObject) isLock() bool { return strings.HasPrefix(o.name, backupsDir+"/"+lockPrefix) }

// commit writes the manifest of a backup, unless a prune has taken its claim.
func (r *Repository) commit(ctx context.Context, id string, manifest []byte) (object objectInfo, err error) {
	claim := backupDir(id) + "/" + claimFile
	if _, err = r.store.stat(ctx, claim); err == nil {
		if object, err = r.putSealed(ctx, manifestName(id), manifest); err != nil {
			return object, writeError(err)
		}
		if _, err = r.store.stat(ctx, claim); err != nil {
			err = errors.Join(err, r.store.remove(ctx, manifestName(id)))
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return object, errs.E("", errs.Stale, "the backup paused for so long that a prune removed it", err).WithHint("run it again")
	}
	return object, writeError(err)
}

// checkEnded fails if the incomplete backup with these objects may still be running.
func checkEnded(id string, objects []namedObject, now time.Time) error {
	var last time.Time
	patience := releasedStaleAfter
	for _, o := range objects {
		switch file := strings.TrimPrefix(o.name, backupDir(id)+"/"); {
		case file == heartbeatFile && o.size == 0:
			return nil
		case file == heartbeatFile, file == claimFile, len(objects) == 1 && o.isPartial() && o.size == 0:
			patience = staleAfter
		}
		if o.written.After(last) {
			last = o.written
		}
	}
	if now.Sub(last) >= patience {
		return nil
	}
	return errs.E("", errs.Busy, "backup "+id+" is running", nil).
		WithHint("prune when it has finished, or in " + (patience - now.Sub(last)).Round(time.Second).String() + " if it was killed")
}
