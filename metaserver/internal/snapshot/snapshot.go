package snapshot

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

const (
	renewInterval = 2 * time.Second
	// exactAttempts is how often Take tries to catch group 0 without any change.
	// After that it accepts changed API records, but never a changed list of drives.
	exactAttempts = 10
	maxAttempts   = 50
	// logPatience outlasts the session of a volume's dead holder.
	logPatience = 25 * time.Second
)

// Snapshot is a copy of every group's state in temporary files.
type Snapshot struct {
	Files
	Groups uint32 // number of groups, including group 0

	cluster *Cluster
	hold    string
	started time.Time
	stop    context.CancelFunc
	renewal sync.WaitGroup

	keepLogs bool // see OpenCall
}

// Take copies the cluster's metadata. Until Close, its blocks are not deleted.
func Take(ctx context.Context, c *Cluster) (*Snapshot, error) { return take(ctx, c, false) }

// TakeForCheck is Take, but accepts open write logs if they cannot be closed.
func TakeForCheck(ctx context.Context, c *Cluster) (*Snapshot, error) { return take(ctx, c, true) }

func take(ctx context.Context, c *Cluster, acceptLogs bool) (*Snapshot, error) {
	files, err := NewFiles()
	if err != nil {
		return nil, err
	}
	s := &Snapshot{Files: files, Groups: uint32(c.Map().Groups) + 1, cluster: c}
	s.startHold(ctx)
	for attempt := 1; ; attempt++ {
		err = s.fetch(ctx, attempt <= exactAttempts)
		if acceptLogs && !s.keepLogs && (errs.Is(err, errs.Busy) || err != nil && time.Since(s.started) > logPatience) {
			s.keepLogs = true
			continue
		}
		if !errs.Is(err, errs.Again) || attempt >= maxAttempts || retry.Sleep(ctx, 100*time.Millisecond) != nil {
			break
		}
	}
	if err == nil {
		err = c.RefreshMap(ctx) // so that it has every epoch in the snapshot
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Export writes the current state of one group, as its leader has it.
func Export(ctx context.Context, c *Cluster, group uint32, w io.Writer) error {
	s := &Snapshot{cluster: c}
	s.startHold(ctx)
	defer s.releaseHold()
	var opened OpenReply
	if err := c.Call(ctx, group, CallOpen, &OpenCall{Ref: Ref{s.hold, group}, KeepLogs: true, Alone: true, Reads: meta.MaxClusterVersion}, &opened); err != nil {
		return err
	}
	return s.read(ctx, Ref{s.hold, group}, opened.Address, func(piece []byte) error {
		_, err := w.Write(piece)
		return err
	})
}

func (s *Snapshot) startHold(ctx context.Context) {
	s.hold, s.started = rand.Text(), time.Now()
	ctx, s.stop = context.WithCancel(ctx)
	s.renew(ctx, false)
	s.renewal.Go(func() {
		for retry.Sleep(ctx, renewInterval) == nil {
			s.learnServers(ctx)
			s.renew(ctx, false)
		}
	})
}

// learnServers finds metadata servers that have joined, since groups may move there.
func (s *Snapshot) learnServers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, renewInterval)
	defer cancel()
	_, _ = s.cluster.meta.Map(ctx) // the next renewal tries again
}

func (s *Snapshot) releaseHold() {
	s.stop()
	s.renewal.Wait()
	s.renew(context.Background(), true)
}

// renew sends the hold to every metadata server, since any may become a leader.
// Errors are ignored: a server that is down deletes nothing, and a block that
// does get deleted makes its reader fail.
func (s *Snapshot) renew(ctx context.Context, release bool) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	call := &HoldCall{ID: s.hold, Age: time.Since(s.started), Release: release}
	var wg sync.WaitGroup
	for _, address := range s.cluster.meta.Servers() {
		wg.Go(func() { _ = s.cluster.meta.At(ctx, address, CallHold, call, &meta.Empty{}) })
	}
	wg.Wait()
}

// fetch opens the drive groups between two snapshots of group 0, which must
// agree, and downloads them. errs.Again means that another attempt may succeed.
func (s *Snapshot) fetch(ctx context.Context, exact bool) error {
	opened := make([]OpenReply, s.Groups+1)
	for i := range opened {
		ref := Ref{s.hold, uint32(i) % s.Groups}
		if err := s.cluster.Call(ctx, ref.Group, CallOpen, &OpenCall{Ref: ref, KeepLogs: s.keepLogs, Reads: meta.MaxClusterVersion}, &opened[i]); err != nil {
			return err
		}
	}
	before, after := opened[0], opened[s.Groups]
	if after.Groups >= s.Groups {
		s.Groups = after.Groups + 1
		return errs.E("", errs.Again, "a drive group has been added", nil).WithHint("try again")
	}
	if before.Drives != after.Drives || exact && before.Index != after.Index {
		return errs.E("", errs.Again, "drives are being created or deleted too often to take a snapshot", nil).WithHint("try again later")
	}
	opened[0] = after
	for group := range s.Groups {
		if err := s.download(ctx, Ref{s.hold, group}, opened[group].Address); err != nil {
			return err
		}
	}
	return nil
}

func (s *Snapshot) download(ctx context.Context, ref Ref, address string) error {
	f, err := os.Create(s.Path(ref.Group))
	if err != nil {
		return err
	}
	return errors.Join(s.read(ctx, ref, address, func(piece []byte) error {
		_, err := f.Write(piece)
		return TempError(err)
	}), f.Close())
}

func (s *Snapshot) read(ctx context.Context, ref Ref, address string, write func([]byte) error) error {
	for {
		var piece ReadReply
		request, cancel := context.WithTimeout(ctx, s.cluster.Timeout)
		err := s.cluster.meta.At(request, address, CallRead, &ref, &piece)
		cancel()
		if errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Timeout) {
			return errs.E("", errs.Again, fmt.Sprintf("lost the snapshot of group %d", ref.Group), err)
		}
		if err != nil || len(piece.Data) == 0 {
			return err
		}
		if err := write(piece.Data); err != nil {
			return err
		}
	}
}

// Close releases the hold and removes the files.
func (s *Snapshot) Close() error {
	s.releaseHold()
	return s.Files.Close()
}
