package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// On a busy drive, some git command or open file may be in a merge's way at almost any time, so the merge
// cannot just wait for a gap. It reserves the drive instead: the leader holds back each request that would
// start a new use, and lets the present uses end.
//
// For example, an agent runs "git commit" in a loop. The merge finds .git/index.lock, and reserves the
// drive. The running commit finishes and removes the lock. The next commit tries to create the lock, and
// is held back. The merge now finds no lock and runs, and the commit continues afterwards.

// A merge keeps its reservation until reservationPatience has passed and it has also tried reservationRounds times, which
// matters on a slow machine. That is enough for a git command, which needs two rounds for each lock that it takes.
const (
	reservationPatience = 10 * time.Second
	reservationRounds   = 16
	reservationPause    = 50 * time.Millisecond
)

// obstacle is an error of the kind errs.Busy that also says what the merge waits for: the sessions in its way, and the paths that they use.
type obstacle struct {
	cause   *errs.Error
	holders []meta.SessionID
	paths   []meta.RawPath
}

func newObstacle(cause *errs.Error, users []core.FileUser, files map[meta.Ino]meta.ReplacedFile) *obstacle {
	o := &obstacle{cause: cause}
	for _, u := range users {
		o.holders = append(o.holders, u.Session)
		if f, ok := files[u.Ino]; ok {
			o.paths = append(o.paths, f.Path)
		}
	}
	return o
}

func (o *obstacle) Error() string { return o.cause.Error() }
func (o *obstacle) Unwrap() error { return o.cause }

// runReserved is run for a drive whose users keep working. It repeats run until the git commands and
// open files in its way have ended, while the leader lets no new ones start; see core.AwaitTurn.
func (m *merger) runReserved(ctx context.Context, begin state.BeginMerge, o tree.MergeOptions, force bool) (*meta.MergeReply, error) {
	if !force {
		o.CheckGitLocks = func(kept, removed []meta.ReplacedFile) error {
			return m.findLockHolders(ctx, begin.Drive, kept, removed)
		}
	}
	reservation, start := rand.Uint64(), m.clock.Mono()
	defer m.tell(core.EndTurn{Drive: begin.Drive, Turn: reservation})
	progress, end := m.progress.track(namedDrive(begin, o))
	defer end()
	for round := 1; ; round++ {
		reply, err := m.run(ctx, begin, o, force, "")
		inWay, ok := errors.AsType[*obstacle](err)
		if !ok {
			return reply, err
		}
		progress.obstacle.Store(&inWay.cause.Msg)
		m.tell(core.AwaitTurn{Drive: begin.Drive, Turn: reservation, Names: m.namesOf(begin.Drive, inWay.paths), Holders: inWay.holders})
		deadline, limited := ctx.Deadline()
		if round >= reservationRounds && m.clock.Mono()-start >= int64(reservationPatience) ||
			limited && time.Until(deadline) < 4*releaseWait || retry.Sleep(ctx, reservationPause) != nil {
			return nil, errs.E("", errs.Busy, "the drive is busy, and is unchanged; "+inWay.cause.Msg, nil).
				WithHint("repeat this when those programs have finished; if a git command was killed, remove its lock file")
		}
	}
}

// findLockHolders returns an obstacle if git's lock files are in the way. A lock file that the merge
// keeps always is. A lock file that the merge removes is in the way only while a mount uses it:
// a fork that was made during a commit has a copy of the lock, which the fork's user has to remove.
func (m *merger) findLockHolders(ctx context.Context, drive meta.DriveID, kept, removed []meta.ReplacedFile) error {
	locks, holders := slices.Concat(kept, removed), map[meta.Ino][]string{}
	for _, f := range locks {
		holders[f.Ino] = nil
	}
	users, err := m.group.findUsers(ctx, core.FindUsers{Drive: drive, Files: slices.Sorted(maps.Keys(holders)), Pinning: true})
	if err != nil || len(kept) == 0 && len(users) == 0 {
		return err
	}
	for _, u := range users {
		holders[u.Ino] = append(holders[u.Ino], describeActor(u))
	}
	var uses []string
	for _, f := range locks {
		holder := "was left by a mount that has ended"
		if len(holders[f.Ino]) > 0 {
			holder = "is held by " + strings.Join(slices.Sorted(slices.Values(holders[f.Ino])), " or ")
		}
		uses = append(uses, fmt.Sprintf("%.300q %s", f.Path, holder))
	}
	return newObstacle(errs.E("", errs.Busy, "git has locked a repository that would change:"+listUses(uses), nil), users, nil)
}

// describeActor returns a user's name in the history, followed by its mount unless that name includes it.
func describeActor(u core.FileUser) string {
	actor := history.FullName(history.AuthorOf(&u.Token, u.Client))
	if strings.HasSuffix(actor, meta.MountName(u.Token.Labels[meta.LabelWorkload], u.Client)) {
		return fmt.Sprintf("%.300q", actor)
	}
	return fmt.Sprintf("%.100q in %s", actor, describeMount(u))
}

// namesOf resolves paths to names in directories. It omits the paths whose directory has gone meanwhile.
func (m *merger) namesOf(drive meta.DriveID, paths []meta.RawPath) (names []state.NameKey) {
	for _, p := range paths {
		name, err := read(m.group.view, func(v kv.View) (state.NameKey, error) {
			parts := strings.Split(strings.TrimPrefix(string(p), "/"), "/")
			name := state.NameKey{Dir: meta.RootIno, Name: parts[0]}
			for _, part := range parts[1:] {
				dirs, err := state.ResolveNames(v, drive, []state.NameKey{name})
				if err != nil {
					return name, err
				}
				name = state.NameKey{Dir: dirs[0], Name: part}
			}
			return name, nil
		})
		if err == nil && name.Dir != 0 {
			names = append(names, name)
		}
	}
	return names
}
