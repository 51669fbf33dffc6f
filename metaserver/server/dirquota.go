package server

import (
	"context"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// countAtOnce is the largest tree that setDirQuota counts itself. The compactor counts the others.
const countAtOnce = 100_000

func (s *Server) dirQuotaCalls() map[string]rpc.UnaryHandler {
	return requireClusterKey(map[string]rpc.UnaryHandler{
		meta.CallSetDirQuota: handle(s.setDirQuota),
		meta.CallDirQuotas:   handle(s.dirQuotas),
	})
}

func (s *Server) setDirQuota(ctx context.Context, q *meta.DirQuotaCall) (*meta.DirQuota, error) {
	if len(q.Path) > meta.MaxPath {
		return nil, errs.E("", errs.NameTooLong, fmt.Sprintf("a path of %d bytes, the limit is %d", len(q.Path), meta.MaxPath), nil)
	}
	h, err := s.hostAtV3(q.Group, "directory quotas")
	if err != nil {
		return nil, err
	}
	res, err := h.submit(ctx, &state.SetDirQuota{SetQuota: *quotaOp(&q.QuotaCall), Path: string(q.Path)})
	if err != nil {
		return nil, err
	}
	change, _ := state.DecodeCreditChange(res) // a success has one
	if err := h.countSmallTree(ctx, q.Drive, change.Dir); err != nil && !errs.Is(err, errs.TooBig) {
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
func (h *host) countSmallTree(ctx context.Context, drive meta.DriveID, dir meta.Ino) error {
	var count *state.CompleteDirQuota
	names := 0
	err := h.view(func(v kv.View) (err error) {
		count, err = state.CountDirQuota(v, drive, dir, func() error {
			if names++; names > countAtOnce {
				return errs.E("quota.count", errs.TooBig, "", nil)
			}
			return ctx.Err()
		})
		return err
	})
	if count != nil {
		_, err = h.submit(ctx, count)
	}
	return err
}

func (s *Server) dirQuotas(ctx context.Context, q *meta.GroupDriveCall) (*meta.DirQuotasReply, error) {
	reply := new(meta.DirQuotasReply)
	return reply, s.leading(ctx, q.Group, func(_ *host, v kv.View) error {
		d, err := state.LoadDrive(v, q.Drive)
		if err == nil {
			reply.Quotas, err = d.Space().DirQuotas(v)
		}
		return err
	})
}
