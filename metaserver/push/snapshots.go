package push

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// The note of a push's snapshot is meta.PushNotePrefix, and then those of the parts below that apply. Later pushes read them.
const (
	noteDeletes    = "; with deletions" // this push or an earlier push had Job.Delete
	noteOwnDeletes = "; deleting"       // this push had Job.Delete
	noteFilter     = "; filter "        // followed by a hash of Job.Filter
)

// A note cannot be changed, so a second snapshot marks a push as unfinished. It is taken first, and its name is
// unfinishedPrefix and the name of the push's snapshot without pushPrefix.
const (
	pushPrefix       = "push-"
	unfinishedPrefix = "pushing-"
	noteUnfinished   = "marks an unfinished drive push"
)

func markerOf(s meta.SnapshotInfo) string {
	return unfinishedPrefix + strings.TrimPrefix(s.Name, pushPrefix)
}

// cleanUpTimeout bounds the requests that remove what a push has left, which also run after an interruption.
const cleanUpTimeout = 15 * time.Second

// snapshots are those that pushes have taken of a fork.
type snapshots struct {
	fork    string
	filter  string // the end of the current snapshot's note; empty without a filter
	current meta.SnapshotInfo
	earlier []meta.SnapshotInfo // oldest first
	markers []string            // of unfinished pushes
}

func findSnapshots(j *Job, all []meta.SnapshotInfo) snapshots {
	s := snapshots{fork: j.Fork}
	for _, snapshot := range all {
		if snapshot.Note == noteUnfinished {
			s.markers = append(s.markers, snapshot.Name)
		}
	}
	s.earlier = slices.DeleteFunc(all, func(s meta.SnapshotInfo) bool { return !strings.HasPrefix(s.Note, meta.PushNotePrefix) })
	if j.Filter != (meta.DiffCall{}) {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %t", j.Filter.Path, j.Filter.Exclude, j.Filter.Gitignore))
		s.filter = fmt.Sprintf("%s%x", noteFilter, sum[:8])
	}
	return s
}

func (s *snapshots) version(snapshot meta.SnapshotInfo) string { return s.fork + "@" + snapshot.Name }

func (s *snapshots) currentVersion() string { return s.version(s.current) }

func hadDeletions(s meta.SnapshotInfo) bool { return strings.Contains(s.Note, noteDeletes) }

func hasDeleted(s meta.SnapshotInfo) bool { return strings.Contains(s.Note, noteOwnDeletes) }

// lastComplete returns the snapshot of the last finished push that compared all paths which this push compares, or the zero value.
func (s *snapshots) lastComplete() meta.SnapshotInfo {
	for _, earlier := range slices.Backward(s.earlier) {
		covers := !strings.Contains(earlier.Note, noteFilter) || s.filter != "" && strings.HasSuffix(earlier.Note, s.filter)
		if covers && !slices.Contains(s.markers, markerOf(earlier)) {
			return earlier
		}
	}
	return meta.SnapshotInfo{}
}

func (p *pusher) takeSnapshot(ctx context.Context) (err error) {
	note := meta.PushNotePrefix
	if p.Delete && !p.DryRun || slices.ContainsFunc(p.snapshots.earlier, hadDeletions) {
		note += noteDeletes
	}
	if p.Delete {
		note += noteOwnDeletes
	}
	name := pushPrefix + time.Now().UTC().Format("20060102-150405-") + strings.ToLower(rand.Text()[:4])
	if _, err := p.Meta.CreateSnapshot(ctx, p.Fork, markerOf(meta.SnapshotInfo{Name: name}), noteUnfinished); err != nil {
		return err
	}
	p.snapshots.current, err = p.Meta.CreateSnapshot(ctx, p.Fork, name, note+p.snapshots.filter)
	return err
}

// deleteUnneededSnapshots runs at the end. The snapshot of a complete push replaces the earlier snapshots, except those
// that alone show a change that is still to be pushed. Any other push keeps its snapshot only if it has changed the bucket.
func (p *pusher) deleteUnneededSnapshots(ctx context.Context, succeeded bool) error {
	var unneeded []meta.SnapshotInfo
	complete := succeeded && !p.DryRun && !p.isStopped()
	switch s := &p.snapshots; {
	case s.current.Name == "":
	case complete && len(s.earlier) > 0:
		needed := map[string]bool{}
		for _, e := range p.entriesWith(Keep) {
			needed[e.listedBy] = true
		}
		for _, earlier := range s.earlier {
			// A push with another filter may have uploaded paths that this push has not compared.
			if !needed[earlier.Name] && strings.HasSuffix(earlier.Note, s.filter) {
				unneeded = append(unneeded, earlier)
			}
		}
	case !p.hasWritten:
		unneeded = append(unneeded, s.current)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
	defer cancel()
	var failures []error
	isDeleted := func(name string) bool {
		// A snapshot is busy while another push reads it, or until the session of a killed push expires. The next push deletes it.
		err := p.Meta.DeleteSnapshot(ctx, p.Fork, name, false)
		if !errs.Is(err, errs.Busy) && !errs.Is(err, errs.NotExist) {
			failures = append(failures, err)
		}
		return err == nil || errs.Is(err, errs.NotExist)
	}
	for _, snapshot := range unneeded {
		if isDeleted(snapshot.Name) {
			isDeleted(markerOf(snapshot))
		}
	}
	if complete && p.snapshots.current.Name != "" {
		isDeleted(markerOf(p.snapshots.current))
	}
	return errors.Join(failures...)
}
