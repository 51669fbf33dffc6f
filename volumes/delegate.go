package volumes

import (
	"context"
	"errors"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// CanDelegate reports whether the servers let a holder do without the cluster key.
func (c *Catalog) CanDelegate(ctx context.Context) (bool, error) {
	var m meta.MapReply
	err := c.meta.Leader(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, &m)
	return m.ClusterVersion >= meta.GateVolumeTokens, err
}

// Delegate makes another process the volume's holder, and returns its Config.Token.
// It fails as Open does. After any error, Release with o.Token undoes it.
func (c *Catalog) Delegate(ctx context.Context, ref Ref, o OpenOptions) (token string, err error) {
	if o.Token == (meta.TokenID{}) {
		return "", errors.New("volumes: Delegate needs OpenOptions.Token")
	}
	v, err := c.acquire(ctx, ref, o, healthStarting)
	if err != nil {
		return "", err
	}
	return c.holderToken(ctx, v)
}

// holderToken returns the token of v's holder.
func (c *Catalog) holderToken(ctx context.Context, v *Volume) (string, error) {
	if c.delegated() {
		return c.cfg.Token, nil
	}
	drive, err := c.drive(ctx, v)
	if err != nil {
		return "", err
	}
	// A revocation applies to tokens issued before it. A serial number, or the earliest
	// issue time, makes fencing independent of clocks.
	h := v.Status.Holder
	return capability.Sign(c.cfg.Key, capability.Claims{ID: h.Token, Drive: drive.ID, Group: drive.Group, Issued: max(1, h.Serial)})
}

// delegated reports whether the catalog has a holder's token in place of the key.
func (c *Catalog) delegated() bool { return c.cfg.Key == nil }

// asHolder makes a call with the holder's token. It returns no volume after a release.
func (c *Catalog) asHolder(ctx context.Context, ref Ref, call meta.HeldVolumeCall) (*Volume, error) {
	call.Key, call.Token = ref.key(), c.cfg.Token
	var r meta.RecordsReply
	err := c.meta.Leader(ctx, 0, meta.CallHeldVolume, &call, &r)
	switch {
	case errs.Is(err, errs.Stale):
		return nil, errFenced(ref)
	case err != nil || call.Release:
		return nil, err
	case len(r.Records) != 1:
		return nil, errs.E("volume.get", errs.Corrupt, "the reply has no record", nil)
	}
	return decode(r.Records[0])
}

// awaitAsHolder is Await with the holder's token.
func (c *Catalog) awaitAsHolder(ctx context.Context, ref Ref, done func(*Volume) bool) (*Volume, error) {
	for call := (meta.HeldVolumeCall{}); ; {
		v, err := c.asHolder(ctx, ref, call)
		if err != nil || done(v) {
			return v, err
		}
		call.WaitAfter = v.revision
	}
}

// report stores what the holder that has the token says.
func (c *Catalog) report(ctx context.Context, ref Ref, token meta.TokenID, r meta.VolumeReport) error {
	if c.delegated() {
		_, err := c.asHolder(ctx, ref, meta.HeldVolumeCall{Report: &r})
		return err
	}
	_, err := c.modify(ctx, ref, func(v *Volume) error {
		if !v.heldBy(token) {
			return errFenced(ref)
		}
		h := v.Status.Holder
		assign(&v.Status.FilesystemSize, r.FilesystemSize)
		assign(&h.Size, r.Size)
		assign(&h.ResizeError, r.ResizeError)
		assign(&h.Health, r.Health)
		assign(&h.Failure, r.Failure)
		assign(&h.FreezeReply, r.FreezeReply)
		return nil
	})
	return err
}

func assign[T string | uint64](to, from *T) {
	if from != nil {
		*to = *from
	}
}
