package mirror

import (
	"context"
	"crypto/rand"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// A refresh collects its changes in a staging fork. The fork outlives a refresh that fails or is killed. The next
// refresh compares the bucket with that fork, so it stores only what is missing, and corrects what is outdated.

const (
	// stagingPrefix starts the name of a staging fork.
	stagingPrefix = "agentdrive-refresh-"
	// cleanupTimeout bounds the deletion of that fork after an interrupt.
	cleanupTimeout = 10 * time.Second
)

// openStagingFork takes over the fork of an earlier refresh, or else makes a new fork. If the earlier refresh is still running, it then fails.
func (j *Job) openStagingFork(ctx context.Context, location string) (name string, resumed bool, _ error) {
	earlier, err := stagingForks(ctx, j.Client, j.Drive)
	if err != nil {
		return "", false, err
	}
	// Refreshes that start at the same moment leave a fork each. If one of those forks was merged, the others are outdated:
	// their merge would keep the files that the mirror has got since, even if the bucket no longer has them.
	for i, fork := range earlier {
		if i == len(earlier)-1 {
			news, err := drivediff.Diff{Meta: j.Client, To: fork, Parent: j.Drive}.Page(ctx)
			if err == nil && len(news.Changes) == 0 {
				err = j.Client.BeginImport(ctx, fork, location, j.run)
				return fork, true, j.explainTakeover(ctx, fork, err)
			} else if err != nil && !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.TooBig) {
				return "", false, err
			}
		}
		if err := deleteDrive(ctx, j.Client, fork); err != nil {
			return "", false, err
		}
	}
	name = stagingPrefix + strings.ToLower(rand.Text()[:12])
	if _, err = j.Client.Fork(ctx, j.Drive, name); err == nil {
		err = j.Client.BeginImport(ctx, name, location, j.run)
	}
	if err != nil {
		j.discard(ctx, name)
	}
	return name, false, err
}

// stagingForks returns the staging forks of a mirror, oldest first.
func stagingForks(ctx context.Context, c *metaclient.Client, mirror string) (forks []string, _ error) {
	history, err := c.History(ctx, mirror, false)
	if err != nil {
		return nil, err
	}
	for _, fork := range history.Forks {
		if !strings.HasPrefix(fork, stagingPrefix) {
			continue
		}
		reply, err := c.Source(ctx, fork, false)
		if err != nil && !errs.Is(err, errs.NotExist) {
			return nil, err
		}
		if reply.Source != nil && reply.Source.Role == meta.SourceStaging { // a user's fork can have such a name too
			forks = append(forks, fork)
		}
	}
	return forks, nil
}

// AbandonRefresh deletes what interrupted refreshes of a mirror have staged.
func AbandonRefresh(ctx context.Context, c *metaclient.Client, mirror string) error {
	forks, err := stagingForks(ctx, c, mirror)
	for i := 0; i < len(forks) && err == nil; i++ {
		err = deleteDrive(ctx, c, forks[i])
	}
	return err
}

// discard deletes a staging fork, also after an interrupt. If that fails, the next refresh takes the fork over.
func (j *Job) discard(ctx context.Context, staging string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = deleteDrive(ctx, j.Client, staging)
}

// deleteDrive also succeeds if the drive does not exist.
func deleteDrive(ctx context.Context, c *metaclient.Client, name string) error {
	if err := c.Leader(ctx, 0, meta.CallDelete, &meta.DriveCall{Name: name}, &meta.Empty{}); !errs.Is(err, errs.NotExist) {
		return err
	}
	return nil
}

// explainTakeover replaces the error about a staging fork that another command has deleted.
func (j *Job) explainTakeover(ctx context.Context, staging string, err error) error {
	if !errs.Is(err, errs.NotExist) {
		return err
	}
	if _, missing := j.Client.Source(ctx, staging, false); errs.Is(missing, errs.NotExist) {
		return errs.E("", errs.Busy, "another refresh or a detach of drive "+j.Drive+" has taken over", nil).WithHint("wait for that command")
	}
	return err
}

// countStaged sets the numbers of added, modified and removed files to those of the whole fork, with the work of earlier refreshes.
func (j *Job) countStaged(ctx context.Context, staging string, counts *Counts) error {
	counts.Added, counts.Modified, counts.Removed = 0, 0, 0
	for change, err := range (drivediff.Diff{Meta: j.Client, To: staging}).Changes(ctx) {
		wasFile, isFile := change.Old.Mode&meta.ModeType == meta.ModeRegular, change.New.Mode&meta.ModeType == meta.ModeRegular
		switch {
		case err != nil:
			return err
		case wasFile && isFile:
			counts.Modified++
		case isFile:
			counts.Added++
		case wasFile:
			counts.Removed++
		}
	}
	return nil
}
