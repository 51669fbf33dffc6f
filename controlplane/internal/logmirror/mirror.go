// Package logmirror copies the leader's log files to the cluster's records, from which
// the next leader restores them. Services read and write only the files, so a workload's
// output never waits for the metadata servers.
//
// A file is stored as compressed segments, log/SOURCE/PATH/NUMBER. Only changed segments
// are written, and not atomically: readers of the files must skip a torn line.
package logmirror

import (
	"context"
	"errors"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/retry"
)

const (
	interval     = 2 * time.Second
	finalTimeout = 2 * time.Second
	// bytesPerSecond bounds the load that workloads can put on Raft group 0 by printing.
	bytesPerSecond = 256 << 10
)

// Source is the files in Dir that match Pattern.
type Source struct{ Dir, Pattern string }

// Mirror is used by one goroutine of the leader: first Restore, then Run.
type Mirror struct {
	Records kernel.Records
	Sources map[string]Source // by their name in keys
	IDFile  string            // identifies this disk; it must be lost together with the logs
	Log     *slog.Logger

	budget int64            // 0 means totalBytes
	stored map[string]*file // by SOURCE/PATH; nil until the records have been listed
}

// file describes the stored copy of a file.
type file struct {
	size     int64
	share    int
	modified time.Time
	sums     map[int]uint32 // by segment; 0 if a write may or may not have happened
}

// Run copies changes until ctx ends, and then once more.
func (m *Mirror) Run(ctx context.Context) {
	for failing := false; ctx.Err() == nil; _ = retry.Sleep(ctx, interval) {
		err := m.save(ctx, time.Second/bytesPerSecond)
		if err != nil && !failing && ctx.Err() == nil {
			m.Log.Warn("cannot copy logs to the cluster; will retry", "err", err)
		}
		failing = err != nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalTimeout)
	defer cancel()
	if err := m.save(ctx, 0); err != nil {
		m.Log.Warn("another leader may lack the last lines of logs", "err", err)
	}
}

// localNames lists the files on this disk as SOURCE/PATH.
func (m *Mirror) localNames() (names []string) {
	for source, s := range m.Sources {
		found, _ := fs.Glob(os.DirFS(s.Dir), s.Pattern) // the patterns are valid
		for _, name := range found {
			names = append(names, source+"/"+name)
		}
	}
	return names
}

// localPath returns "" for a name that belongs to no source.
func (m *Mirror) localPath(name string) string {
	source, rest, _ := strings.Cut(name, "/")
	if ok, _ := path.Match(m.Sources[source].Pattern, rest); !ok || !filepath.IsLocal(rest) {
		return ""
	}
	return filepath.Join(m.Sources[source].Dir, rest)
}

func (m *Mirror) track(name string) *file {
	if m.stored[name] == nil {
		m.stored[name] = &file{sums: map[int]uint32{}}
	}
	return m.stored[name]
}

// save makes the records equal to the ends of the files, with a pause for each byte that it stores.
func (m *Mirror) save(ctx context.Context, pause time.Duration) (err error) {
	if m.stored == nil {
		m.stored = map[string]*file{}
		err := m.eachSegment(ctx, func(name string, number int, data []byte) error {
			m.track(name).sums[number] = crc32.ChecksumIEEE(data)
			return nil
		})
		if err != nil {
			m.stored = nil
			return err
		}
	}
	shares := m.shares()
	for name := range shares {
		m.track(name)
	}
	// Backward, so that a rotated log is stored as "previous" before "current" is replaced.
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(m.stored))) {
		err = errors.Join(err, m.saveFile(ctx, name, shares[name], pause))
	}
	return err
}

func (m *Mirror) saveFile(ctx context.Context, name string, share int, pause time.Duration) error {
	f := m.stored[name]
	info, err := os.Stat(m.localPath(name))
	if share == 0 || errors.Is(err, fs.ErrNotExist) {
		if err = m.store(ctx, name, nil, 0, pause); err == nil {
			delete(m.stored, name)
		}
		return err
	}
	if err != nil || share == f.share && info.Size() == f.size && info.ModTime().Equal(f.modified) {
		return err
	}
	content, err := os.ReadFile(m.localPath(name))
	if err == nil {
		err = m.store(ctx, name, content, share, pause)
	}
	if err == nil {
		f.share, f.size, f.modified = share, info.Size(), info.ModTime()
	}
	return err
}

func (m *Mirror) store(ctx context.Context, name string, content []byte, share int, pause time.Duration) error {
	sums, segments := m.stored[name].sums, slices.Collect(slices.Chunk(content, segmentBytes))
	m.stored[name].share = 0 // until the copy is complete
	first := len(segments) - share
	for number := range sums {
		if first <= number && number < len(segments) {
			continue
		}
		sums[number] = 0
		if err := m.set(ctx, segmentKey(name, number), nil); err != nil {
			return err
		}
		delete(sums, number)
	}
	for number, data := range segments {
		sum := crc32.ChecksumIEEE(data)
		if number < first || sum != 0 && sums[number] == sum {
			continue
		}
		value := compress(data)
		sums[number] = 0
		if err := m.set(ctx, segmentKey(name, number), value); err != nil {
			return err
		}
		sums[number] = sum
		if err := retry.Sleep(ctx, pause*time.Duration(len(value))); err != nil {
			return err
		}
	}
	return nil
}
