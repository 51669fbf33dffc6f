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

// The note of a push's snapshot is notePrefix, and then the other parts that apply. Later pushes read it.
const (
	notePrefix  = "kept by drive push"
	noteDeletes = "; with deletions" // this push or an earlier push had Job.Delete
	noteFilter  = "; filter "        // followed by a hash of Job.Filter
)

// cleanUpTimeout bounds the requests that remove what a push has left, which also run after an interruption.
const cleanUpTimeout = 15 * time.Second

// snapshots are those that pushes have taken of a fork.
type snapshots struct {
	fork    string
	filter  string // the end of the current snapshot's note; empty without a filter
	current meta.SnapshotInfo
	earlier []meta.SnapshotInfo // oldest first
}

func findSnapshots(j *Job, all []meta.SnapshotInfo) snapshots {
	s := snapshots{fork: j.Fork}
	s.earlier = slices.DeleteFunc(all, func(s meta.SnapshotInfo) bool { return !strings.HasPrefix(s.Note, notePrefix) })
	if j.Filter != (meta.DiffCall{}) {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %t", j.Filter.Path, j.Filter.Exclude, j.Filter.Gitignore))
		s.filter = fmt.Sprintf("%s%x", noteFilter, sum[:8])
	}
	return s
}

func (s *snapshots) version(snapshot meta.SnapshotInfo) string { return s.fork + "@" + snapshot.Name }

func (s *snapshots) currentVersion() string { return s.version(s.current) }

func hadDeletions(s meta.SnapshotInfo) bool { return strings.Contains(s.Note, noteDeletes) }

func (p *pusher) takeSnapshot(ctx context.Context) (err error) {
	note := notePrefix
	if p.Delete && !p.DryRun || slices.ContainsFunc(p.snapshots.earlier, hadDeletions) {
		note += noteDeletes
	}
	name := "push-" + time.Now().UTC().Format("20060102-150405-") + strings.ToLower(rand.Text()[:4])
	p.snapshots.current, err = p.Meta.CreateSnapshot(ctx, p.Fork, name, note+p.snapshots.filter)
	return err
}

// deleteUnneededSnapshots runs at the end. The snapshot of a complete push replaces the earlier snapshots, except those
// that alone show a change that is still to be pushed. Any other push keeps its snapshot only if it has changed the bucket.
func (p *pusher) deleteUnneededSnapshots(ctx context.Context, succeeded bool) error {
	var unneeded []meta.SnapshotInfo
	switch s := &p.snapshots; {
	case s.current.Name == "":
	case succeeded && !p.DryRun && !p.isStopped() && len(s.earlier) > 0:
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
	for _, snapshot := range unneeded {
		// A snapshot is busy while another push reads it, or until the session of a killed push expires. The next push deletes it.
		if err := p.Meta.DeleteSnapshot(ctx, p.Fork, snapshot.Name, false); !errs.Is(err, errs.Busy) && !errs.Is(err, errs.NotExist) {
			failures = append(failures, err)
		}
	}
	return errors.Join(failures...)
}
