package volumes

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func decode(rec meta.Record) (*Volume, error) {
	v := &Volume{revision: rec.Revision}
	if err := json.Unmarshal(rec.Value, v); err != nil {
		return nil, errs.E("volume.get", errs.Corrupt, "record "+rec.Key, err)
	}
	if v.Format != recordFormat {
		return nil, errs.E("volume.get", errs.Version, fmt.Sprintf("record %s has format %d", rec.Key, v.Format), nil).
			WithHint("upgrade this program")
	}
	return v, nil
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
	var r meta.RecordsReply
	if err := c.meta.Leader(ctx, 0, meta.CallRecords, &meta.RecordsCall{Prefix: ref.key(), Limit: 1}, &r); err != nil {
		return nil, 0, err
	}
	if len(r.Records) == 0 || r.Records[0].Key != ref.key() {
		return nil, 0, errs.E("", errs.NotExist, fmt.Sprintf("volume %.60q not found", ref.Name), nil).
			WithHint("list the volumes with `agentdrive volume list`")
	}
	v, err := decode(r.Records[0])
	return v, r.Revision, err
}

// List returns the volumes of a workspace by name.
func (c *Catalog) List(ctx context.Context, workspace string) ([]*Volume, error) {
	return c.list(ctx, Ref{Workspace: workspace}.key())
}

func (c *Catalog) list(ctx context.Context, prefix string) ([]*Volume, error) {
	var all []*Volume
	for call := (meta.RecordsCall{Prefix: prefix}); ; {
		var page meta.RecordsReply
		if err := c.meta.Leader(ctx, 0, meta.CallRecords, &call, &page); err != nil || len(page.Records) == 0 {
			return all, err
		}
		for _, rec := range page.Records {
			v, err := decode(rec)
			if err != nil {
				return nil, err
			}
			all, call.After = append(all, v), rec.Key
		}
	}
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
	value, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var r meta.RecordRevision
	call := &meta.PutRecordCall{Key: v.key(), Value: value, Expect: v.revision, Nonce: rand.Uint64() | 1}
	if err := c.meta.Leader(ctx, 0, meta.CallPutRecord, call, &r); err != nil {
		return err
	}
	v.revision = r.Revision
	return nil
}

// modify applies change by compare-and-set, again after each conflict.
func (c *Catalog) modify(ctx context.Context, ref Ref, change func(*Volume) error) (*Volume, error) {
	for {
		v, err := c.Get(ctx, ref)
		if err != nil {
			return nil, err
		}
		if err := change(v); err != nil {
			return nil, err
		}
		if err := c.put(ctx, v); !errs.Is(err, errs.Again) {
			return v, err
		}
	}
}
