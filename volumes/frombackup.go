package volumes

import (
	"context"
	"fmt"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/meta"
)

// RestoreOptions say which volume of a backup to copy.
type RestoreOptions struct {
	From, To Ref
	At       string // a snapshot of From; "" is its state when the backup was made
	// OnDamage, if set, gets the ranges that are damaged in the backup, which then read as zeros.
	OnDamage func(off uint64, length uint32)
	Progress func(bytes uint64)
}

// Restore creates a volume with the content of one in a backup. A crash has the same result as in Create.
func (c *Catalog) Restore(ctx context.Context, r *backup.Repository, m *backup.Manifest, o RestoreOptions) (v *Volume, err error) {
	var saved *Volume
	choose := func(records []meta.Record) (drive string, err error) {
		if saved, err = findSaved(records, m, o); err != nil {
			return "", err
		}
		if o.At == "" {
			return saved.driveName(), nil
		}
		return saved.driveName() + "@" + o.At, nil
	}
	err = r.WithHiddenDrive(ctx, m, Ref{Workspace: o.From.Workspace}.key(), choose, func(from *backup.Drive) error {
		if o.At != "" {
			snapshot, err := decodeSnapshot(meta.SnapshotInfo{Name: o.At, Note: from.Note})
			if err != nil {
				return err
			}
			saved.Spec.Size, saved.Status.FilesystemSize = snapshot.note.Size, snapshot.note.FilesystemSize
		}
		from.OnDamage = o.OnDamage
		v, err = c.copySaved(ctx, saved, from, o)
		return err
	})
	if saved != nil {
		err = saved.explain(err)
	}
	return v, err
}

func findSaved(records []meta.Record, m *backup.Manifest, o RestoreOptions) (*Volume, error) {
	var others []string
	for _, rec := range records {
		switch v, err := decode(rec); {
		case rec.Key != o.From.key():
			if err == nil && v.Phase == PhaseReady {
				others = append(others, v.Name)
			}
		case err != nil:
			return nil, err
		case v.Status.RollingBack != "" && o.At == "":
			return nil, errs.E("", errs.Refused, "volume "+v.Name+" was being rolled back during backup "+m.ID, nil).
				WithHint("restore " + v.Name + "@" + v.Status.RollingBack)
		case v.Phase == PhaseReady:
			return v, nil
		}
	}
	return nil, errs.E("", errs.NotExist, fmt.Sprintf("backup %s has no volume %.70q in workspace %.70q", m.ID, o.From.Name, o.From.Workspace), nil).
		WithHint(fmt.Sprintf("choose another backup with --backup, or one of its %d volumes there: %.500s", len(others), strings.Join(others, ", ")))
}

func (c *Catalog) copySaved(ctx context.Context, saved *Volume, from *backup.Drive, o RestoreOptions) (*Volume, error) {
	file, err := from.Resolve("/" + dataFile)
	if err != nil && !errs.Is(err, errs.NotExist) { // a volume that was never attached has no file
		return nil, err
	}
	saved.Spec.Size = max(saved.Spec.Size, file.Size) // the record and the file are captured moments apart
	if o.To != o.From {
		saved.Meta = Meta{} // its ids and owner belong to the original
	}
	var copied uint64
	fill := func(d *Disk) error {
		return from.Content(file, func(data []byte, off uint64) error {
			copied += uint64(len(data))
			o.Progress(copied)
			return d.Write(ctx, data, off)
		})
	}
	return c.create(ctx, o.To, saved.Meta, saved.Spec, func(v *Volume) (*Volume, error) {
		v.Status.FilesystemSize, v.Status.RawWritten = saved.Status.FilesystemSize, saved.Status.RawWritten
		if err := c.put(ctx, v); err != nil {
			return nil, err
		}
		return c.provision(ctx, v, fill)
	})
}
