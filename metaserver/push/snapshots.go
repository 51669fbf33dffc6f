package push

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/pushnote"
	"agentdrive/metaserver/meta"
)

// cleanUpTimeout bounds the requests that remove what a push has left, which also run after an interruption.
const cleanUpTimeout = 15 * time.Second

// snapshots are those that pushes have taken of a fork. An update takes the pushed files from them, as the base of its merge.
type snapshots struct {
	fork    string
	current meta.SnapshotInfo
	earlier []meta.SnapshotInfo // oldest first
	all     []meta.SnapshotInfo // of the fork, before this push

	lastUnrecorded meta.SnapshotInfo // from release 0.5
}

func findSnapshots(fork string, all []meta.SnapshotInfo) snapshots {
	s := snapshots{fork: fork, all: all}
	for _, snapshot := range all {
		if pushnote.IsPush(snapshot) {
			s.earlier = append(s.earlier, snapshot)
			if snapshot.Note != pushnote.Recorded {
				s.lastUnrecorded = snapshot
			}
		}
	}
	return s
}

func (s *snapshots) version(snapshot meta.SnapshotInfo) string { return s.fork + "@" + snapshot.Name }

func (s *snapshots) currentVersion() string { return s.version(s.current) }

func (p *pusher) takeSnapshot(ctx context.Context) (err error) {
	name := pushnote.NamePrefix + time.Now().UTC().Format("20060102-150405-") + strings.ToLower(rand.Text()[:4])
	p.snapshots.current, err = p.Meta.CreateSnapshot(ctx, p.Fork, name, pushnote.Recorded)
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
		mayGo := s == p.snapshots.current || complete && (s.Note == pushnote.Recorded || p.Filter == meta.DiffCall{})
		if marker := pushnote.Marker(s, p.snapshots.all); mayGo && !needed[s.Name] && isDeleted(s.Name) && marker != "" {
			isDeleted(marker)
		}
	}
	return errors.Join(failures...)
}
