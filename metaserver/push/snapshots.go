package push

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	pushPrefix = "push-"
	// pushNote is the note of a push's snapshot. Release 0.5, which kept no records, wrote others with the same start. To that
	// release, this note names a filter of another push, so it does not take the snapshot's files for uploaded. Package state has the same text.
	pushNote = meta.PushNotePrefix + "; filter in its records"
	// markerNote is the note of a second snapshot, with which release 0.5 marked a push as unfinished.
	markerNote = "marks an unfinished drive push"
)

func markerOf(s meta.SnapshotInfo) string { return "pushing-" + strings.TrimPrefix(s.Name, pushPrefix) }

// cleanUpTimeout bounds the requests that remove what a push has left, which also run after an interruption.
const cleanUpTimeout = 15 * time.Second

// snapshots are those that pushes have taken of a fork. An update takes the pushed files from them, as the base of its merge.
type snapshots struct {
	fork    string
	current meta.SnapshotInfo
	earlier []meta.SnapshotInfo // oldest first

	// These two are from release 0.5.
	lastUnrecorded meta.SnapshotInfo
	markers        []string
}

func findSnapshots(fork string, all []meta.SnapshotInfo) snapshots {
	s := snapshots{fork: fork}
	for _, snapshot := range all {
		if snapshot.Note == markerNote {
			s.markers = append(s.markers, snapshot.Name)
		} else if strings.HasPrefix(snapshot.Note, meta.PushNotePrefix) {
			s.earlier = append(s.earlier, snapshot)
			if snapshot.Note != pushNote {
				s.lastUnrecorded = snapshot
			}
		}
	}
	return s
}

func (s *snapshots) version(snapshot meta.SnapshotInfo) string { return s.fork + "@" + snapshot.Name }

func (s *snapshots) currentVersion() string { return s.version(s.current) }

func (p *pusher) takeSnapshot(ctx context.Context) (err error) {
	name := pushPrefix + time.Now().UTC().Format("20060102-150405-") + strings.ToLower(rand.Text()[:4])
	p.snapshots.current, err = p.Meta.CreateSnapshot(ctx, p.Fork, name, pushNote)
	return err
}

// deleteUnneededSnapshots deletes the snapshots that no record names. Those of release 0.5 stay until a push has recorded all paths.
func (p *pusher) deleteUnneededSnapshots(ctx context.Context, complete bool) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
	defer cancel()
	needed := map[string]bool{"": true}
	for _, r := range p.records {
		for _, name := range r.Snapshots() {
			needed[name] = true
		}
	}
	var failures []error
	isDeleted := func(name string) bool {
		// A snapshot is busy while another push reads it, or until the session of a killed push expires. The next push deletes it.
		err := p.Meta.DeleteSnapshot(ctx, p.Fork, name, false)
		if !errs.Is(err, errs.Busy) && !errs.Is(err, errs.NotExist) {
			failures = append(failures, err)
		}
		return err == nil || errs.Is(err, errs.NotExist)
	}
	for _, s := range append(p.snapshots.earlier, p.snapshots.current) {
		mayGo := s == p.snapshots.current || complete && (s.Note == pushNote || p.Filter == meta.DiffCall{})
		if mayGo && !needed[s.Name] && isDeleted(s.Name) && slices.Contains(p.snapshots.markers, markerOf(s)) {
			isDeleted(markerOf(s))
		}
	}
	return errors.Join(failures...)
}
