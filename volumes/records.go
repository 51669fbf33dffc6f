package volumes

import (
	"context"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes/internal/record"
)

func decode(rec meta.Record) (*Volume, error) {
	v := &Volume{revision: rec.Revision}
	return decodeRecord("volume.get", rec, v, &v.Format)
}

// decodeRecord refuses a later format. format points into value.
func decodeRecord[T any](op string, rec meta.Record, value *T, format *int) (*T, error) {
	if err := record.Decode(op, rec, value); err != nil {
		return nil, err
	}
	if *format != recordFormat {
		return nil, errs.E(op, errs.Version, fmt.Sprintf("record %s has format %d", rec.Key, *format), nil).WithHint("upgrade this program")
	}
	return value, nil
}

// LabelDrive returns the hidden drive of the volume that a record describes, and a name
// for it in messages. Both are empty for any other record.
func LabelDrive(rec meta.Record) (drive, label string) {
	v, err := decode(rec)
	if err != nil || v.Ref.key() != rec.Key {
		return "", ""
	}
	return v.driveName(), "volume " + v.Workspace + "/" + v.Name
}

// Get returns a volume in any phase, or errs.NotExist.
func (c *Catalog) Get(ctx context.Context, ref Ref) (*Volume, error) {
	if c.delegated() {
		return c.asHolder(ctx, ref, meta.HeldVolumeCall{})
	}
	v, _, err := c.getAt(ctx, ref)
	return v, err
}

// getAt also returns the revision of all records at the time of the read.
func (c *Catalog) getAt(ctx context.Context, ref Ref) (*Volume, uint64, error) {
	rec, revision, err := record.Get(ctx, c.meta, ref.key())
	if err != nil {
		return nil, 0, err
	}
	if rec.Revision == 0 {
		return nil, 0, errs.E("", errs.NotExist, fmt.Sprintf("volume %.60q not found", ref.Name), nil).
			WithHint("list the volumes with `agentdrive volume list`")
	}
	v, err := decode(rec)
	return v, revision, err
}

// List returns the volumes of a workspace by name.
func (c *Catalog) List(ctx context.Context, workspace string) ([]*Volume, error) {
	return record.List(ctx, c.meta, Ref{Workspace: workspace}.key(), decode)
}

// Await returns the volume as soon as it satisfies done.
func (c *Catalog) Await(ctx context.Context, ref Ref, done func(*Volume) bool) (*Volume, error) {
	if c.delegated() {
		return c.awaitAsHolder(ctx, ref, done)
	}
	for {
		v, revision, err := c.getAt(ctx, ref)
		if err != nil || done(v) {
			return v, err
		}
		err = c.meta.Leader(ctx, 0, meta.CallWatchRecords, &meta.WatchRecordsCall{Prefix: ref.key(), Since: revision}, new(meta.RecordsReply))
		if err != nil && !errs.Is(err, errs.Range) {
			return nil, err
		}
	}
}

// put stores v if its record has not changed since it was read.
func (c *Catalog) put(ctx context.Context, v *Volume) error {
	return record.Put(ctx, c.meta, v.key(), v, &v.revision)
}

func (c *Catalog) modify(ctx context.Context, ref Ref, change func(*Volume) error) (*Volume, error) {
	return modifyRecord(ctx, ref, c.Get, change, c.put)
}

// modifyRecord applies change by compare-and-set, again after each conflict.
func modifyRecord[T any](
	ctx context.Context, ref Ref, get func(context.Context, Ref) (*T, error), change func(*T) error, put func(context.Context, *T) error,
) (*T, error) {
	for {
		value, err := get(ctx, ref)
		if err != nil {
			return nil, err
		}
		if err := change(value); err != nil {
			return nil, err
		}
		if err := put(ctx, value); !errs.Is(err, errs.Again) {
			return value, err
		}
	}
}
