package admin

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// SetTiers implements cli.Cluster.
func (c *Client) SetTiers(ctx context.Context, name string, call meta.TiersCall) (Drive, error) {
	var d meta.DriveInfo
	if err := c.mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d); err != nil {
		return Drive{}, err
	}
	call.Group, call.Drive = d.Group, d.ID
	if err := c.mc.Leader(ctx, d.Group, meta.CallSetTiers, &call, &meta.Empty{}); errs.Is(err, errs.Unsupported) {
		return Drive{}, errs.E("", errs.Version, "the metadata servers are too old for cold blocks", err).WithHint("upgrade them first")
	} else if err != nil {
		return Drive{}, err
	}
	return c.Drive(ctx, name)
}

// Tiers is a drive's policy for cold blocks, and where its blocks are.
type Tiers struct {
	Erasure          string `json:"erasure,omitempty"`
	ColdAfterSeconds uint64 `json:"cold_after_seconds,omitempty"`
	Tier             string `json:"tier,omitempty"`
	TierAfterSeconds uint64 `json:"tier_after_seconds,omitempty"`

	Counted         bool     `json:"counted"` // the sizes have been counted under this policy
	ReplicatedBytes uint64   `json:"replicated_bytes"`
	ErasureBytes    uint64   `json:"erasure_bytes"`
	S3Bytes         uint64   `json:"s3_bytes"`
	PendingBytes    uint64   `json:"pending_bytes"` // not yet stored as the policy asks
	Blocked         string   `json:"blocked,omitempty"`
	Buckets         []string `json:"buckets,omitempty"` // that have the S3Bytes
}

// NewTiers returns nil for a drive with neither a policy nor cold blocks.
func NewTiers(use *meta.TierUse) *Tiers {
	if use == nil {
		return nil
	}
	p := use.Policy
	t := &Tiers{
		Erasure: p.Erasure.String(), Tier: p.Bucket, Counted: use.Counted, Blocked: use.Blocked, Buckets: use.Buckets,
		ReplicatedBytes: use.Replicated, ErasureBytes: use.Erasure, S3Bytes: use.S3, PendingBytes: use.Pending,
	}
	if t.Erasure != "" {
		t.ColdAfterSeconds = uint64(p.ErasureAge().Seconds())
	}
	if t.Tier != "" {
		t.TierAfterSeconds = uint64(p.BucketAge().Seconds())
	}
	if t.Erasure == "" && t.Tier == "" && t.Settled() && t.ErasureBytes+t.S3Bytes == 0 {
		return nil
	}
	return t
}

// Settled reports whether all blocks are stored as the policy asks.
func (t *Tiers) Settled() bool { return t == nil || t.Counted && t.PendingBytes == 0 }

func isConvertingVolume(d meta.DriveUse) bool {
	return meta.IsHiddenDrive(d.Name) && !NewTiers(d.Tiers).Settled()
}
