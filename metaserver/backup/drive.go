package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/store"
)

// Limits of the cache of blocks, each of which can serve many files.
const (
	cacheBytes  = 128 << 20
	cacheBlocks = 4096
)

// Drive reads one drive or snapshot in a backup. Safe for concurrent use.
type Drive struct {
	MaxBytes, MaxFiles uint64 // its quota
	// OnDamage, if set, gets the ranges that Content cannot read, in place of an error.
	OnDamage func(off uint64, length uint32)

	fetch func(chunk.BlockID) ([]byte, error)
	space tree.Space
	note  string

	mu     sync.Mutex // guards the fields below
	view   kv.View
	cache  map[chunk.BlockID]func() ([]byte, error)
	cached []meta.BlockRef // oldest first
	bytes  uint64
}

// WithDrive opens NAME or NAME@SNAPSHOT for the duration of use.
func (r *Repository) WithDrive(ctx context.Context, m *Manifest, name string, use func(*Drive) error) error {
	return r.withDrive(ctx, m, func(_ kv.View, drives []state.Drive) (string, error) { return name, checkVisible(m, drives, name) }, use)
}

// WithHiddenDrive is WithDrive for the drive that choose finds in the API's records with a prefix.
func (r *Repository) WithHiddenDrive(
	ctx context.Context, m *Manifest, prefix string, choose func([]meta.Record) (name string, err error), use func(*Drive) error,
) error {
	return r.withDrive(ctx, m, func(root kv.View, _ []state.Drive) (string, error) {
		var all []meta.Record
		for after := ""; ; after = all[len(all)-1].Key {
			page, err := state.ListRecords(root, prefix, after, 1000)
			if err != nil {
				return "", err
			} else if len(page) == 0 {
				return choose(all)
			}
			all = append(all, page...)
		}
	}, use)
}

func (r *Repository) withDrive(ctx context.Context, m *Manifest, choose func(kv.View, []state.Drive) (string, error), use func(*Drive) error) error {
	c, err := m.unlock(r.Key.Secret)
	if err != nil {
		return err
	}
	files, err := snapshot.NewFiles()
	if err != nil {
		return err
	}
	defer files.Close()
	if err := r.fetchGroup(ctx, c, m, files, 0); err != nil {
		return err
	}
	var drives []state.Drive
	var name string
	err = files.View(ctx, 0, func(v kv.View) (err error) {
		if drives, err = state.Drives(v); err == nil {
			name, err = choose(v, drives)
		}
		return err
	})
	if err != nil {
		return err
	}
	name, snapshotName, isSnapshot := meta.SplitSnapshot(name)
	i := slices.IndexFunc(drives, func(d state.Drive) bool { return d.Name == name && m.has(d) })
	if i < 0 {
		return errs.E("", errs.NotExist, fmt.Sprintf("backup %s has no drive %.70q", m.ID, name), nil).WithHint("choose another backup with --backup")
	}
	found := drives[i]
	if err := r.fetchGroup(ctx, c, m, files, found.Group); err != nil {
		return err
	}
	return files.Load(ctx, found.Group, func(s *store.Store) error {
		v, err := quiesce(ctx, s, m, driveIDs(drives))
		if err != nil {
			return err
		}
		defer v.Release()
		head, err := state.LiveDrive(v, found.ID)
		if err != nil {
			return err
		}
		d := &Drive{
			MaxBytes: head.MaxBytes, MaxFiles: head.MaxFiles, space: head.Space(), view: v, cache: map[chunk.BlockID]func() ([]byte, error){},
		}
		d.fetch = func(id chunk.BlockID) ([]byte, error) {
			if err := d.checkIncluded(m, id); err != nil {
				return nil, err
			}
			return r.getBlock(ctx, c, id)
		}
		if isSnapshot {
			_, at, err := state.FindSnapshot(v, found.ID, snapshotName)
			if err != nil {
				return errs.E("", errs.Other, "backup "+m.ID, err).WithHint("check the name, or choose another backup with --backup")
			}
			d.note = at.Note
			d.space = at.Space().Unbounded() // a trim that was pending in it stays so
		}
		return use(d)
	})
}

// checkIncluded fails for a block that the backup has left in a user's bucket.
func (d *Drive) checkIncluded(m *Manifest, id chunk.BlockID) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	rec, _, err := tree.Block(d.view, id)
	if err != nil || !m.leavesInBucket(&rec) {
		return err
	}
	return errs.E("", errs.Unsupported, fmt.Sprintf("the data is not in backup %s, but only in %s", m.ID, rec.Source().URL()), nil).
		WithHint("restore only the paths that were written with --path, restore the whole cluster, or use a backup made with --include-buckets")
}

func driveIDs(drives []state.Drive) map[meta.DriveID]bool {
	ids := map[meta.DriveID]bool{}
	for _, d := range drives {
		ids[d.ID] = true
	}
	return ids
}

func (m *Manifest) has(d state.Drive) bool { return !d.Deleting && int(d.Group) < len(m.Metadata) }

// checkVisible lists the drives of a backup unless the one of a version is among them.
func checkVisible(m *Manifest, drives []state.Drive, version string) error {
	name, _, _ := meta.SplitSnapshot(version)
	var others []string
	for _, d := range drives {
		switch {
		case !m.has(d) || meta.IsHiddenDrive(d.Name):
		case d.Name == name:
			return nil
		default:
			others = append(others, d.Name)
		}
	}
	return errs.E("", errs.NotExist, fmt.Sprintf("backup %s has no drive %.70q", m.ID, name), nil).
		WithHint(fmt.Sprintf("choose another backup with --backup, or one of its %d drives: %.500s", len(others), strings.Join(others, ", ")))
}

// SnapshotNote returns the note of the snapshot that is being read.
func (d *Drive) SnapshotNote() string { return d.note }

// Resolve finds a path. It follows no symbolic links.
func (d *Drive) Resolve(path string) (meta.Attr, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.space.ResolvePath(d.view, path)
}

// Read executes a read operation, whose result is a T.
func Read[T meta.Result](d *Drive, op meta.Op) (result T, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	r, err := d.space.Read(d.view, op)
	if err != nil {
		return result, err
	}
	return r.(T), nil
}

// block returns a function that downloads a block once.
func (d *Drive) block(ref meta.BlockRef) func() ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cache[ref.ID] == nil {
		for d.bytes += uint64(ref.Len); d.bytes > cacheBytes || len(d.cached) >= cacheBlocks; d.cached = d.cached[1:] {
			d.bytes -= uint64(d.cached[0].Len)
			delete(d.cache, d.cached[0].ID)
		}
		d.cached = append(d.cached, ref)
		d.cache[ref.ID] = sync.OnceValues(func() ([]byte, error) { return d.fetch(ref.ID) })
	}
	return d.cache[ref.ID]
}

// Content calls write for each range of a file that is not a hole, in order. write must not
// change the data. errs.Corrupt: a block is missing or damaged.
func (d *Drive) Content(file meta.Attr, write func(data []byte, off uint64) error) error {
	for off := uint64(0); off < file.Size; {
		page, err := Read[*meta.MapResult](d, &meta.ReadMap{Ino: file.Ino, Off: off, Len: file.Size - off, Limit: 256})
		if err == nil {
			err = d.copyPage(page, write)
		}
		if err != nil {
			return err
		}
		off = page.Covered
	}
	return nil
}

func (d *Drive) copyPage(page *meta.MapResult, write func(data []byte, off uint64) error) error {
	const readAhead = 2 // blocks
	var ahead sync.WaitGroup
	defer ahead.Wait()
	started := 1
	for _, e := range page.Extents {
		data := e.Inline
		if e.Kind == meta.ExtentBlock {
			i := slices.IndexFunc(page.Blocks, func(b meta.BlockRef) bool { return b.ID == e.Block })
			for ; started < len(page.Blocks) && started <= i+readAhead; started++ {
				load := d.block(page.Blocks[started])
				ahead.Go(func() { _, _ = load() }) // its reader gets the result
			}
			block, err := d.block(page.Blocks[i])()
			if err == nil && len(block) < int(e.BlockOff)+int(e.Len) {
				err = damaged(blockName(e.Block), "is too short")
			}
			if errs.Is(err, errs.Corrupt) && d.OnDamage != nil {
				d.OnDamage(e.Off, e.Len)
				continue
			} else if err != nil {
				return err
			}
			data = block[e.BlockOff:][:e.Len]
		}
		if err := write(data[:min(uint64(len(data)), page.Attr.Size-e.Off)], e.Off); err != nil {
			return err
		}
	}
	return nil
}
