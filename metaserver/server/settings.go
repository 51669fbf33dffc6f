package server

import (
	"cmp"
	"context"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// settingService changes the quotas, limits and settings of drives.
type settingService struct{ replicas *replicaSet }

func (s *settingService) setQuota(ctx context.Context, q *meta.QuotaCall) (*meta.Empty, error) {
	return s.replicas.inGroup(ctx, q.Group, quotaOp(q))
}

func quotaOp(q *meta.QuotaCall) *state.SetQuota {
	op := &state.SetQuota{Drive: q.Drive}
	if op.SetBytes = q.MaxBytes != nil; op.SetBytes {
		op.MaxBytes = *q.MaxBytes
	}
	if op.SetFiles = q.MaxFiles != nil; op.SetFiles {
		op.MaxFiles = *q.MaxFiles
	}
	return op
}

// countAtOnce is the largest tree that setDirQuota counts itself. The compactor counts the others.
const countAtOnce = 100_000

func (s *settingService) setDirQuota(ctx context.Context, q *meta.DirQuotaCall) (*meta.DirQuota, error) {
	if len(q.Path) > meta.MaxPath {
		return nil, errs.E("", errs.NameTooLong, fmt.Sprintf("a path of %d bytes, the limit is %d", len(q.Path), meta.MaxPath), nil)
	}
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	}
	res, err := h.submit(ctx, &state.SetDirQuota{SetQuota: *quotaOp(&q.QuotaCall), Path: string(q.Path)})
	if err != nil {
		return nil, err
	}
	change, _ := state.DecodeCreditChange(res) // a success has one
	if err := countSmallTree(ctx, h, q.Drive, change.Dir); err != nil && !errs.Is(err, errs.TooBig) {
		return nil, err
	}
	reply := new(meta.DirQuota)
	return reply, h.view(func(v kv.View) error {
		d, err := state.LoadDrive(v, q.Drive)
		if err == nil {
			*reply, err = d.Space().DirQuota(v, change.Dir)
		}
		return err
	})
}

// countSmallTree completes a new quota. errs.TooBig: the tree is not small.
func countSmallTree(ctx context.Context, group stateMachine, drive meta.DriveID, dir meta.Ino) error {
	var count *state.CompleteDirQuota
	names := 0
	err := group.view(func(v kv.View) (err error) {
		count, err = state.CountDirQuota(v, drive, dir, func() error {
			if names++; names > countAtOnce {
				return errs.E("quota.count", errs.TooBig, "", nil)
			}
			return ctx.Err()
		})
		return err
	})
	if count != nil {
		_, err = group.submit(ctx, count)
	}
	return err
}

func (s *settingService) dirQuotas(ctx context.Context, q *meta.GroupDriveCall) (*meta.DirQuotasReply, error) {
	reply := new(meta.DirQuotasReply)
	return reply, s.replicas.confirmed(ctx, q.Group)(func(v kv.View) error {
		d, err := state.LoadDrive(v, q.Drive)
		if err == nil {
			reply.Quotas, err = d.Space().DirQuotas(v)
		}
		return err
	})
}

func (s *settingService) setPacking(ctx context.Context, q *meta.PackingCall) (*meta.Empty, error) {
	if q.After < 0 {
		return nil, errs.E("", errs.Invalid, "the age for packing is negative", nil).WithHint("give a time such as 1h, or none")
	}
	return s.replicas.inGroup(ctx, q.Group, &state.SetPacking{Drive: q.Drive, After: int64(q.After)})
}

func (s *settingService) setLimits(ctx context.Context, q *meta.LimitsCall) (*meta.Empty, error) {
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	}
	op := &state.SetLimits{Drive: q.Drive, KeepOps: q.MaxOps == nil, KeepBandwidth: q.MaxBandwidth == nil}
	op.MaxOps, op.MaxBandwidth = *cmp.Or(q.MaxOps, new(uint64)), *cmp.Or(q.MaxBandwidth, new(uint64))
	if op.MaxBandwidth > 0 {
		if err := checkChunkServersLimit(ctx, h); err != nil {
			return nil, err
		}
	}
	if _, err := h.submit(ctx, op); err != nil {
		return nil, err
	}
	defer h.gate.tellChunkServers()
	return &meta.Empty{}, h.gate.loadLimits()
}

// checkChunkServersLimit fails if a chunk server that answers would ignore a bandwidth limit.
func checkChunkServersLimit(ctx context.Context, h *host) error {
	w, err := h.workerWithMap(ctx, false)
	if err != nil {
		return err
	}
	for id := range w.Probe(ctx) {
		err := w.Ask(ctx, id, func(ctx context.Context, c *chunkclient.Client) error {
			allowances, _, _ := h.gate.Allowances(len(w.Map.ChunkServers))
			reads, err := c.Traffic(ctx, w.Grant(chunk.RightRead), allowances)
			h.gate.CountReads(reads)
			return err
		})
		if errs.Is(err, errs.Unsupported) {
			return errs.E("", errs.Version, fmt.Sprintf("chunkserver-%d is too old to limit bandwidth", id), nil).WithHint("upgrade it first")
		}
	}
	return nil
}

func (s *settingService) setSettings(ctx context.Context, q *meta.SettingsCall) (*meta.Empty, error) {
	h, hostErr := s.replicas.led(q.Group)
	changed, err := q.Changed()
	if err := cmp.Or(hostErr, err); err != nil {
		return nil, err
	}
	op := &state.SetSettings{Drive: q.Drive, SettingsChange: meta.SettingsChange{To: q.To}}
	for _, setting := range changed {
		if h.clusterVersion() < setting.Gate {
			return nil, errOldCluster("the setting "+setting.Name+" needs", setting.Gate)
		}
		op.Names = append(op.Names, setting.Name)
	}
	_, err = h.submit(ctx, op)
	return &meta.Empty{}, err
}

func (s *settingService) setSharedPages(ctx context.Context, q *meta.SharedPagesCall) (*meta.Empty, error) {
	return s.replicas.inGroup(ctx, q.Group, &state.SetSharedPages{Drive: q.Drive, On: q.On})
}
