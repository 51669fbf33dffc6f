package volumes

import (
	"context"
	"fmt"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Saved is a volume, or a snapshot of one, in a backup.
type Saved struct {
	volume *Volume
	at     string
}

// SavedDrive reads the drive of a Saved.
type SavedDrive interface {
	Resolve(path string) (meta.Attr, error)
	Content(file meta.Attr, write func(data []byte, off uint64) error) error
	SnapshotNote() string
}

// FindSaved finds a volume among the records of a backup. at names a snapshot, or is empty.
func FindSaved(records []meta.Record, ref Ref, at string) (Saved, error) {
	var others []string
	for _, rec := range records {
		switch v, err := decode(rec); {
		case rec.Key != ref.key():
			if err == nil && v.Workspace == ref.Workspace && v.Phase == PhaseReady {
				others = append(others, v.Name)
			}
		case err != nil:
			return Saved{}, err
		case v.Status.RollingBack != "" && at == "":
			return Saved{}, errs.E("", errs.Refused, "volume "+v.Name+" was being rolled back during the backup", nil).
				WithHint("restore " + v.Name + "@" + v.Status.RollingBack)
		case v.Phase == PhaseReady:
			return Saved{v, at}, nil
		}
	}
	return Saved{}, errs.E("", errs.NotExist, fmt.Sprintf("the backup has no volume %.70q in workspace %.70q", ref.Name, ref.Workspace), nil).
		WithHint(fmt.Sprintf("choose another backup with --backup, or one of its %d volumes there: %.500s", len(others), strings.Join(others, ", ")))
}

// Drive returns the DRIVE or DRIVE@SNAPSHOT that has the content.
func (s Saved) Drive() string {
	if s.at == "" {
		return s.volume.driveName()
	}
	return s.volume.driveName() + "@" + s.at
}

// Explain rewords an error about that drive. The zero Saved passes it on.
func (s Saved) Explain(err error) error {
	if s.volume == nil {
		return err
	}
	return s.volume.explain(err)
}

// Restore creates a volume with saved content. A crash has the same result as in Create.
func (c *Catalog) Restore(ctx context.Context, s Saved, from SavedDrive, to Ref, progress func(bytes uint64)) (*Volume, error) {
	saved := *s.volume
	if s.at != "" {
		snapshot, err := decodeSnapshot(meta.SnapshotInfo{Name: s.at, Note: from.SnapshotNote()})
		if err != nil {
			return nil, err
		}
		saved.Spec.Size, saved.Status.FilesystemSize = snapshot.note.Size, snapshot.note.FilesystemSize
	}
	file, err := from.Resolve("/" + dataFile)
	if err != nil && !errs.Is(err, errs.NotExist) { // a volume that was never attached has no file
		return nil, err
	}
	saved.Spec.Size = max(saved.Spec.Size, file.Size) // the record and the file are captured moments apart
	if to != saved.Ref {
		saved.Meta = Meta{} // its ids and owner belong to the original
	}
	var copied uint64
	fill := func(d *Disk) error {
		return from.Content(file, func(data []byte, off uint64) error {
			copied += uint64(len(data))
			progress(copied)
			return d.Write(ctx, data, off)
		})
	}
	return c.create(ctx, to, saved.Meta, saved.Spec, func(v *Volume) (*Volume, error) {
		v.Status.FilesystemSize, v.Status.RawWritten = saved.Status.FilesystemSize, saved.Status.RawWritten
		if err := c.put(ctx, v); err != nil {
			return nil, err
		}
		return c.provision(ctx, v, fill)
	})
}
