package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// merger runs the merges of one group on its leader. Updates, rollbacks, undos and restores are merges too.
type merger struct {
	group    mergeGroup
	ctx      context.Context // the server's, because a merge that has begun must be finished even without its caller
	clock    clock.Clock
	running  sync.Map // the ids of the merges that attempt is running
	tell     func(core.Event)
	progress progressBoard
}

// mergeGroup is what a merger needs of its Raft group.
type mergeGroup interface {
	stateMachine
	submitWith(context.Context, core.Submit) (meta.Result, error)
	findUsers(context.Context, core.FindUsers) ([]core.FileUser, error)
	watchKeys(prefixes [][]byte) (stop func() (written []string, complete bool))
	leadingError() error
}

// maxPredictions is how often a merge is tried with a predicted set of leases, before it recalls all leases.
const maxPredictions = 3

var errMispredicted = errors.New("the merge changes more than was recalled")

// run merges with as little disturbance as it can. It first plans while the drive is open. That prediction
// reads the contents of files, which is the slow part, and shows which leases to recall. The attempt then
// closes the drive. It plans again only if the source has changed in between, or something that the plan has
// read in the target. If the patch then needs other leases, the attempt is discarded, and run starts over.
//
// For example, the prediction replaces only /a. Before the drive closes, the fork writes /b. The attempt's
// patch also replaces /b, which a mount may still cache. So it is discarded, and the next prediction has both.
//
// undo names a snapshot to take first. It can be taken only once, so such a rollback makes a single
// attempt, which recalls all leases. force skips the check for files in use.
func (m *merger) run(ctx context.Context, begin state.BeginMerge, o tree.MergeOptions, force bool, undo string) (*meta.MergeReply, error) {
	_, end := m.progress.track(namedDrive(begin, o))
	defer end()
	for try := 0; try < maxPredictions && undo == ""; try++ {
		predicted, err := m.predict(ctx, begin, o, force)
		if errs.Is(err, errs.Busy) || errors.Is(err, errDataUnavailable) || err != nil && ctx.Err() != nil {
			return nil, err
		} else if err != nil {
			predicted = prediction{touched: &state.Touched{}} // if the error persists, the attempt reports it
		}
		if reply, err := m.attempt(ctx, begin, o, force, "", predicted); !errors.Is(err, errMispredicted) {
			return reply, err
		}
	}
	return m.attempt(ctx, begin, o, force, undo, prediction{})
}

// namedDrive returns the drive that the caller of a merge has named, and under which the progress is listed.
func namedDrive(begin state.BeginMerge, o tree.MergeOptions) meta.DriveID {
	if o.Update {
		return begin.Drive
	}
	return begin.From.Drive
}

// prediction is what a merge would do at one time. With the zero value, an attempt recalls all leases and plans by itself.
type prediction struct {
	touched *state.Touched // nil means the whole drive
	plan    *tree.LastPlan
	// stopWatch returns the keys of both drives that were written since the plan's view. It may be called repeatedly.
	stopWatch func() (written []string, complete bool)
}

// currentPlan ends the watch, and returns the plan for a view that is already open. It returns nil if the changes since the plan are unknown.
func (p prediction) currentPlan() *tree.LastPlan {
	if p.plan == nil {
		return nil
	}
	written, complete := p.stopWatch()
	if !complete {
		*p.plan = tree.LastPlan{} // so that the leader does not hold two plans
		return nil
	}
	p.plan.Confirm(written)
	return p.plan
}

// predict has the mounts of both drives flush, and plans the merge. After a success, the caller must call currentPlan.
// predict returns errs.Busy if files are in use, so that the drive is not closed in vain.
func (m *merger) predict(ctx context.Context, begin state.BeginMerge, o tree.MergeOptions, force bool) (prediction, error) {
	var planned [][]byte
	for _, drive := range slices.Compact([]meta.DriveID{begin.From.Drive, begin.Drive}) {
		if _, err := m.group.submit(ctx, &state.FlushDrive{Drive: drive}); err != nil {
			return prediction{}, err
		}
		d, err := readBy(m.group.view, state.LoadDrive, drive)
		if err != nil {
			return prediction{}, err
		}
		planned = append(planned, d.Space().PlannedKeys()...)
	}
	o.Last = new(tree.LastPlan)
	stopWatch := sync.OnceValues(m.group.watchKeys(planned))
	touched, err := read(m.progress.counting(ctx, namedDrive(begin, o), m.group.view), func(v kv.View) (*state.Touched, error) {
		return state.PredictMerge(v, begin, o, m.clock.Now().UnixNano(), func(files []meta.ReplacedFile) (err error) {
			if !force {
				_, err = m.checkUnused(ctx, begin.Drive, files)
			}
			return err
		})
	})
	if err != nil {
		stopWatch()
		return prediction{}, err
	}
	return prediction{touched, o.Last, stopWatch}, nil
}

// attempt takes a merge through the three steps that state/merge.go describes. It recalls the leases that
// the prediction names. If the caller goes away before the commit, the drive stays as it was.
//
// attempt looks for the users of files while the drive is closed. A program that opens a file after that
// check must wait until the drive opens, so it reads nothing from before the merge.
func (m *merger) attempt(
	ctx context.Context, begin state.BeginMerge, o tree.MergeOptions, force bool, undo string, predicted prediction,
) (*meta.MergeReply, error) {
	defer predicted.currentPlan() // for the watch, if the attempt ends early
	progress, end := m.progress.track(namedDrive(begin, o))
	defer end()
	progress.beginAttempt()
	begin.ID = rand.Uint64() | 1
	m.running.Store(begin.ID, true)
	defer m.running.Delete(begin.ID)
	var reply meta.MergeReply
	var unchecked []string
	check := func(files []meta.ReplacedFile) (err error) {
		if !force {
			unchecked, err = m.checkUnused(ctx, begin.Drive, files)
		}
		return err
	}
	_, err := m.group.submitWith(m.ctx, core.Submit{First: undoSnapshot(begin, undo), Op: &begin, Only: predicted.touched})
	if err == nil {
		err = m.progress.counting(ctx, namedDrive(begin, o), m.group.view)(func(v kv.View) error {
			merge, _, err := state.MergeInto(v, begin.Drive)
			if err != nil {
				return err
			} else if merge.ID != begin.ID {
				return m.group.leadingError()
			}
			effects, err := state.NewMergeEffects(v, begin.Drive)
			if err != nil {
				return err
			}
			effects.Author, o.Last = o.Via, predicted.currentPlan()
			pages := &pageSender{merger: m, effects: effects, recalled: predicted.touched, progress: progress}
			pages.check = func() error {
				if ctx.Err() != nil {
					return contextError("drive.merge", ctx)
				}
				return checkUndo(v, begin, undo)
			}
			reply, err = merge.StageIf(v, o, m.clock.Now().UnixNano(), check, pages.send)
			_ = pages.wait() // a page is left in flight only after another error
			return err
		})
	}
	reply.Unchecked = unchecked
	finishErr := m.finish(begin, reply.Applied, progress)
	if reply.Applied && (errs.Is(finishErr, errs.NotLeader) || errs.Is(finishErr, errs.Unavailable)) {
		return &reply, nil // the merge is committed, and will be finished before anything reads the drive
	}
	if err != nil {
		return nil, err
	}
	return &reply, finishErr
}

// pageSender submits the pages of a patch. The leader makes the next page while the replicas store the last.
// No page is submitted before the last has succeeded, so a merge cannot be committed with a page missing.
type pageSender struct {
	merger   *merger
	effects  *state.MergeEffects
	recalled *state.Touched
	progress *progress
	check    func() error // can refuse the next page
	inFlight chan error   // or nil
}

// send submits a page, unless it changes something whose leases were not recalled. It waits for the outcome only of the last page.
func (s *pageSender) send(page *state.StagePatch) error {
	if err := s.effects.Add(page); err != nil {
		return err
	}
	s.effects.AddEvents(page)
	if err := s.wait(); err != nil {
		return err
	} else if err := s.check(); err != nil {
		return err
	} else if !s.effects.IsWithin(s.recalled) {
		return errMispredicted
	}
	s.progress.staged.Add(1)
	outcome := make(chan error, 1)
	go func() {
		_, err := s.merger.group.submit(s.merger.ctx, page)
		outcome <- err
	}()
	s.inFlight = outcome
	if page.Commit {
		return s.wait()
	}
	return nil
}

func (s *pageSender) wait() (err error) {
	if s.inFlight != nil {
		err, s.inFlight = <-s.inFlight, nil
	}
	return err
}

// finish applies or discards the staged patch, and so opens the drive.
func (m *merger) finish(merge state.BeginMerge, committed bool, p *progress) error {
	for {
		_, err := m.group.submit(m.ctx, &state.AdvanceMerge{Drive: merge.Drive, ID: merge.ID})
		if err == nil && committed {
			return m.reopenSubtrees(merge.Drive)
		}
		if !errs.Is(err, errs.Again) {
			return err
		}
		if now, err := readBy(m.group.view, advancedPages, merge.Drive); err == nil {
			p.applied.Store(now)
		}
	}
}

func advancedPages(v kv.View, drive meta.DriveID) (uint64, error) {
	merge, _, err := state.MergeInto(v, drive)
	return merge.Advanced, err
}

// reopenSubtrees ends the sessions of subtrees whose root directory has come back with a new inode, as after
// the undo of its removal. Their mounts then open new sessions at the same path.
func (m *merger) reopenSubtrees(drive meta.DriveID) error {
	ids, err := readBy(m.group.view, state.SessionsWithReplacedRoot, drive)
	for i := 0; i < len(ids) && err == nil; i++ {
		if _, err = m.group.submit(m.ctx, &state.CloseSession{Session: ids[i]}); errs.Is(err, errs.Again) {
			err = nil // the session ends when its write log has been applied
		}
	}
	return err
}

// finishAbandoned finishes the merges that no attempt is running: an earlier leader began them, or an attempt could not finish them.
func (m *merger) finishAbandoned() error {
	merges, err := read(m.group.view, state.Merges)
	for _, merge := range merges {
		if _, running := m.running.Load(merge.ID); !running {
			p, end := m.progress.track(merge.From.Drive)
			p.staged.Store(merge.Staged)
			p.applied.Store(merge.Advanced)
			err = errors.Join(err, m.finish(merge.BeginMerge, merge.Committed, p))
			end()
		}
	}
	return err
}

// undoSnapshot returns the snapshot to take in the log entry before a merge begins, or nil.
func undoSnapshot(begin state.BeginMerge, name string) state.Internal {
	if name == "" {
		return nil
	}
	return &state.CreateSnapshot{Drive: begin.Drive, Name: name, Request: begin.ID}
}

// checkUndo refuses a rollback whose undoSnapshot has failed. The leader does not see that outcome, and BeginMerge is applied even then.
func checkUndo(v kv.View, begin state.BeginMerge, name string) error {
	if name == "" {
		return nil
	}
	_, undo, err := state.FindSnapshot(v, begin.Drive, name)
	if errs.Is(err, errs.NotExist) {
		why := fmt.Sprintf("cannot take the snapshot %q: the drive has %d, or the metadata servers are full", name, meta.MaxSnapshots)
		return errs.E("", errs.NoSpace, why, nil).WithHint("delete some snapshots")
	} else if err == nil && undo.Request != begin.ID {
		return errs.E("", errs.Exist, fmt.Sprintf("the drive already has a snapshot %q", name), nil)
	}
	return err
}

const (
	// releaseWait covers the delay between a program's exit and the kernel's release of its files.
	releaseWait = 500 * time.Millisecond
	shownUses   = 10
)

var useWords = map[meta.UseKind]string{
	meta.UseLocked: "locked", meta.UseWriting: "open for writing", meta.UseRunning: "being run", meta.UseOpen: "open",
	meta.UseShared: "being read through shared pages",
}

// checkUnused returns errs.Busy if replacing the files would harm a program that uses one of them.
// unchecked lists the mounts that cannot tell; see meta.CheckUnusedReply.
func (m *merger) checkUnused(ctx context.Context, drive meta.DriveID, files []meta.ReplacedFile) (unchecked []string, _ error) {
	byIno := make(map[meta.Ino]meta.ReplacedFile, len(files))
	for _, f := range files {
		byIno[f.Ino] = f
	}
	inos := slices.Sorted(maps.Keys(byIno))
	for start := time.Now(); len(inos) > 0; {
		users, err := m.group.findUsers(ctx, core.FindUsers{Drive: drive, Files: inos})
		if err != nil {
			return nil, err
		}
		uses, unchecked := describeUses(users, byIno)
		if len(uses) == 0 {
			return unchecked, nil
		}
		if time.Since(start) >= releaseWait || retry.Sleep(ctx, releaseWait/5) != nil {
			return nil, newObstacle(errInUse(uses), users, byIno)
		}
	}
	return nil, nil
}

// describeUses returns a line for each file and mount that stands in the way, sorted. A running program
// does not stand in the way if its file is replaced, because it keeps the old inode. It does if the file is changed in place.
func describeUses(users []core.FileUser, files map[meta.Ino]meta.ReplacedFile) (uses, unchecked []string) {
	type fileInMount struct {
		ino    meta.Ino
		client meta.ClientInfo
	}
	described := map[fileInMount]bool{}
	for _, u := range users {
		mount := describeMount(u)
		switch key := (fileInMount{u.Ino, u.Client}); {
		case u.Kind == meta.UseUnknown:
			unchecked = append(unchecked, mount)
		case u.Kind == meta.UseSilent:
			uses = append(uses, mount+" does not say which files it uses")
		case (u.Kind == meta.UseRunning || u.Kind == meta.UseShared) && !files[u.Ino].InPlace, described[key]:
		default:
			described[key] = true
			if u.PID != 0 {
				mount = fmt.Sprintf("process %d in %s", u.PID, mount)
			}
			uses = append(uses, fmt.Sprintf("%.300q is %s by %s", files[u.Ino].Path, useWords[u.Kind], mount))
		}
	}
	slices.Sort(uses)
	return uses, unchecked
}

func describeMount(u core.FileUser) string {
	return fmt.Sprintf("mount %.200q", meta.MountName(u.Token.Labels[meta.LabelWorkload], u.Client))
}

func listUses(uses []string) string {
	if more := len(uses) - shownUses; more > 0 {
		uses = append(uses[:shownUses], fmt.Sprintf("and %d more", more))
	}
	return "\n  " + strings.Join(uses, "\n  ")
}

func errInUse(uses []string) *errs.Error {
	return errs.E("", errs.Busy, "files that would be replaced or removed are in use:"+listUses(uses), nil).
		WithHint("stop those programs first; --force (force=true in the API) goes on regardless, and can corrupt their files")
}
