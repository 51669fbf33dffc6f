package transfer

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Every upload is a draft, which has no name and so belongs to no version of the drive. A draft ends with its
// session, so meta.XattrRetain keeps the draft of a large file as a partial file. The attribute's value is
// "/cp/HASH/INODE", with a hash of the destination's path. The next session moves the data into a new draft.
//
// Any copy may release another copy's partial file. If that copy is alive, its session still holds the draft.

// retainedPrefix starts with a slash, so that one listing finds the partial files of all directories.
const retainedPrefix = "/cp/"

// namedPartialPrefix starts the names under which release 0.6 uploads large files.
const namedPartialPrefix = pathfs.TempPrefix + "part-"

func hashOf(name string) string { return fmt.Sprintf("%.12x", sha256.Sum256([]byte(name))) }

// partials tracks the partial files of a Job. Safe for concurrent use.
type partials struct {
	listing sync.Mutex         // guards the next two fields; held during a request
	listed  bool               // in this session
	earlier []meta.SortedEntry // of earlier sessions and of other copies

	mu sync.Mutex // guards own; leaf
	// own has the source of each file. The file has a prefix of that source, because a session publishes writes in order.
	own map[meta.Ino]entry
}

func (p *partials) beginSession() {
	p.listed = false
	if p.own == nil {
		p.own = map[meta.Ino]entry{}
	}
}

// swapSource records what a file has a prefix of, and returns the earlier record.
func (p *partials) swapSource(ino meta.Ino, source entry) entry {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.own[ino]
	p.own[ino] = source
	return old
}

// list returns the partial files that the drive had at the session's first call.
func (p *partials) list(ctx context.Context, d Drive) ([]meta.SortedEntry, error) {
	p.listing.Lock()
	defer p.listing.Unlock()
	if p.listed || d.Client.ClusterVersion() < meta.GateSortedLists {
		return p.earlier, nil
	}
	p.earlier = nil
	for from := retainedPrefix; !p.listed; {
		page, err := pathfs.Call[*meta.SortedResult](ctx, d.Tree().Scope, &meta.ListSorted{Dir: d.Client.RootIno(), Retained: true, From: from})
		if err != nil {
			return nil, err
		}
		p.listed = page.EOF
		for _, e := range page.Entries {
			from = e.Name + "\x00"
			if strings.HasPrefix(e.Name, retainedPrefix) {
				p.earlier = append(p.earlier, e)
			} else {
				p.listed = true
			}
		}
	}
	return p.earlier, nil
}

// release lets the servers delete a partial file once no session holds it.
func (p *partials) release(ctx context.Context, d Drive, ino meta.Ino) error {
	err := d.Tree().RemoveXattr(ctx, ino, meta.XattrRetain)
	if err != nil && !errs.Is(err, errs.Access) { // a subtree session cannot tell a deleted file from one outside
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.own, ino)
	return nil
}

// releaseAll ends the Job's partial files. On a full drive it ends those of killed copies too, which the user cannot delete.
func (p *partials) releaseAll(ctx context.Context, d Drive, driveIsFull bool) error {
	files := slices.Collect(maps.Keys(p.own))
	if driveIsFull {
		others, _ := p.list(ctx, d) // the caller reports that the drive is full
		for _, e := range others {
			files = append(files, e.Attr.Ino)
		}
	}
	for _, ino := range files {
		if err := p.release(ctx, d, ino); err != nil {
			return err
		}
	}
	return nil
}

// fillResumably is fill for a large file. It continues the partial file of a lost session, and removes what killed copies have left of c.
func (d *driveDir) fillResumably(ctx context.Context, s *pathfs.Tree, f *fuseclient.File, c *content) error {
	p, prefix := &d.drive.unfinished.partials, retainedPrefix+hashOf(path.Join(d.path, c.name))+"/"
	earlier, err := p.list(ctx, d.drive)
	if err != nil {
		return err
	}
	if err := s.Unlink(ctx, d.place(namedPartialPrefix+hashOf(c.name))); err != nil && !pathfs.IsGone(err) {
		return err
	}
	p.swapSource(f.Ino(), c.entry)
	if err := s.Do(ctx, &meta.SetXattr{Ino: f.Ino(), Name: meta.XattrRetain, Value: fmt.Append(nil, prefix, uint64(f.Ino()))}); err != nil {
		return err
	}
	for _, old := range earlier {
		if !strings.HasPrefix(old.Name, prefix) {
			continue
		}
		if source := p.swapSource(old.Attr.Ino, entry{}); c.id == source.id && c.isUnchanged(source) {
			if err := c.resume(ctx, s, f, old.Attr); err != nil {
				return err
			}
		}
		if err := p.release(ctx, d.drive, old.Attr.Ino); err != nil {
			return err
		}
	}
	if err := d.fill(ctx, s, f, c); err != nil {
		return err
	}
	if err := f.Sync(ctx); err != nil {
		return err
	}
	return p.release(ctx, d.drive, f.Ino())
}

// resume moves the blocks of a partial file into f, as far as that is possible, and sets c.resumeAt.
// Shared blocks count twice against a quota, so near a quota it moves them in smaller steps.
func (c *content) resume(ctx context.Context, s *pathfs.Tree, f *fuseclient.File, partial meta.Attr) error {
	s = s.Sub()
	defer s.Release()
	from := s.Open(partial.Ino)
	for length := partial.Size; c.resumeAt < partial.Size; {
		step, err := f.CloneFrom(ctx, from, c.resumeAt, min(length, partial.Size-c.resumeAt))
		switch {
		case errs.Is(err, errs.Quota) && length > largeFile:
			length /= 2
			continue
		case errs.Is(err, errs.Quota), errs.Is(err, errs.Access), pathfs.IsGone(err), err == nil && step.Off == c.resumeAt:
			return nil // the rest is uploaded again
		case err != nil:
			return err
		}
		c.progress.Bytes.Add(int64(step.Attr.Bytes) - c.counted)
		c.resumeAt, c.counted = step.Off, int64(step.Attr.Bytes)
		if c.resumeAt < partial.Size {
			if err := from.PunchHole(ctx, 0, c.resumeAt); err != nil && !pathfs.IsGone(err) {
				return err
			}
		}
	}
	return nil
}
