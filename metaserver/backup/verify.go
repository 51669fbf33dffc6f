package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// Verify reads a whole backup and checks every checksum. Its error has a line for each
// object that is damaged, missing or archived, and for each path that this affects.
// Without a Key, an encrypted backup is not authenticated, and no paths are named.
func (r *Repository) Verify(ctx context.Context, m *Manifest) error {
	v := &verifier{Repository: r, manifest: m, lost: map[chunk.BlockID]bool{}}
	check, hint := v.checkContent, "`agentdrive backup --verify` makes a new backup, and replaces the blocks that the cluster still has"
	if m.Encrypted() && r.Key.Secret == nil {
		check, hint = v.checkObjects, "pass --backup-key FILE to see the affected files; "+hint
	}
	err := check(ctx)
	if len(v.objects) == 0 {
		return err
	}
	lines := func(list []string) string { return "\n  " + strings.Join(slices.Sorted(slices.Values(list)), "\n  ") }
	var what []string
	if len(v.lost) > 0 {
		what = append(what, fmt.Sprintf("%d of %d blocks", len(v.lost), m.Blocks))
	}
	if len(v.objects) > len(v.lost) {
		what = append(what, "some metadata")
	}
	text := strings.Join(what, " and ") + " cannot be restored:" + lines(v.objects)
	if len(v.files) > 0 {
		text += "\ndamaged files:" + lines(v.files)
	}
	if err != nil {
		text += "\nthe check did not finish"
	}
	return errs.E("", errs.Corrupt, text, err).WithHint(hint)
}

// unreadable reports whether err is about one object, rather than the way to it.
func unreadable(err error) bool { return errs.Is(err, errs.Corrupt) || errors.Is(err, errArchived) }

type verifier struct {
	*Repository
	manifest *Manifest
	total    Manifest
	drives   []state.Drive
	labels   map[string]string // of hidden drives
	files    []string

	mu      sync.Mutex // guards the fields below while blocks are read
	objects []string
	lost    map[chunk.BlockID]bool
}

// note records an unreadable object, which may be a block. It returns any other error.
func (v *verifier) note(err error, block *chunk.BlockID) error {
	if !unreadable(err) {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.objects = append(v.objects, err.Error())
	if block != nil {
		v.lost[*block] = true
	}
	return nil
}

// checkMetadata compares the stored snapshots with their checksums.
func (r *Repository) checkMetadata(ctx context.Context, m *Manifest) (all error) {
	for group, sum := range m.Metadata {
		err := r.copyChecked(ctx, metadataName(m.ID, group), sum, io.Discard)
		if err != nil && !unreadable(err) {
			return err
		}
		all = errors.Join(all, err)
	}
	return all
}

func (v *verifier) checkObjects(ctx context.Context) error {
	if err := v.note(v.checkMetadata(ctx, v.manifest), nil); err != nil {
		return err
	}
	blocks, err := v.readIndex(ctx, v.manifest)
	if err != nil {
		return err
	}
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(transfers)
	for id, size := range blocks {
		if running.Err() != nil {
			break
		}
		g.Go(func() error {
			_, err := v.getSealed(running, codec{keyID: v.manifest.KeyID}.blockName(id))
			return v.note(err, &id)
		})
		v.total.Bytes += uint64(size)
		v.Progress(v.total.Bytes)
	}
	return cmp.Or(g.Wait(), ctx.Err())
}

func (v *verifier) checkContent(ctx context.Context) error {
	m := v.manifest
	c, err := m.unlock(v.Key.Secret)
	if err != nil {
		return err
	}
	files, err := snapshot.NewFiles()
	if err != nil {
		return err
	}
	defer files.Close()
	if m.Encrypted() {
		err = v.note(v.copyChecked(ctx, indexName(m.ID), m.Index, io.Discard), nil)
	}
	for group := 0; group < len(m.Metadata) && err == nil; group++ {
		err = v.checkGroup(ctx, c, files, uint32(group))
	}
	return err
}

func (v *verifier) checkGroup(ctx context.Context, c codec, files snapshot.Files, group uint32) error {
	if err := v.fetchGroup(ctx, c, v.manifest, files, group); err != nil {
		for _, d := range v.drives {
			if d.Group == group && unreadable(err) {
				v.files = append(v.files, cmp.Or(v.labels[d.Name], d.Name)+": all files")
			}
		}
		return v.note(err, nil)
	}
	return files.View(ctx, group, func(view kv.View) (err error) {
		if group == 0 {
			if v.drives, err = state.Drives(view); err == nil {
				err = v.labelDrives(view)
			}
			return err
		}
		before := len(v.lost)
		var missing missingBlocks
		err = v.eachLiveBlock(ctx, view, &v.total, v.manifest.BucketBytes == 0, func(ctx context.Context, id chunk.BlockID, _ tree.BlockRec) error {
			_, err := v.getBlock(ctx, c, id)
			if errs.Is(err, errs.Corrupt) {
				missing.add(id, err)
				return nil
			}
			return v.note(err, &id)
		})
		needed, _, neededErr := missing.take(view)
		for id, why := range needed {
			_ = v.note(why, &id) // it is of the kind that note keeps
		}
		if err != nil || neededErr != nil || len(v.lost) == before {
			return errors.Join(err, neededErr)
		}
		return v.nameFiles(view)
	})
}

func (v *verifier) labelDrives(root kv.View) error {
	v.labels = map[string]string{}
	for after := ""; v.Label != nil; {
		records, err := state.ListRecords(root, "", after, 1000)
		if err != nil || len(records) == 0 {
			return err
		}
		for _, rec := range records {
			drive, label := v.Label(rec)
			v.labels[drive], after = label, rec.Key
		}
	}
	return nil
}

// nameFiles finds the users of lost blocks in all drives, forks and snapshots of a group.
func (v *verifier) nameFiles(view kv.View) error {
	drives, err := state.GroupDrives(view)
	for _, d := range drives {
		if err != nil || d.Dropped || d.ID.IsSnapshot() {
			continue
		}
		name := cmp.Or(v.labels[d.Name], d.Name)
		var snapshots []state.Snapshot
		if snapshots, err = state.Snapshots(view, d.ID); err == nil {
			err = v.nameFilesOf(view, name, d.Space())
		}
		for _, s := range snapshots {
			if err == nil {
				err = v.nameFilesOf(view, name+"@"+s.Name, s.Space())
			}
		}
	}
	return err
}

func (v *verifier) nameFilesOf(view kv.View, drive string, space tree.Space) error {
	var inos []meta.Ino
	bytes := map[meta.Ino]uint64{}
	err := space.FilesUsing(view, v.lost, func(ino meta.Ino, n uint64) error {
		inos, bytes[ino] = append(inos, ino), n
		return nil
	})
	if err != nil || len(inos) == 0 {
		return err
	}
	return space.Paths(view, inos, func(ino meta.Ino, path string) {
		v.files = append(v.files, fmt.Sprintf("%s %q: %d bytes", drive, path, bytes[ino]))
	})
}
