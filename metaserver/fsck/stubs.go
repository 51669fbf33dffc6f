package fsck

import (
	"context"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// checkStubs reports each missing stub once, and sets g.repaired. The check of the trees
// then names files only for the stubs that cannot be restored.
func (g *groupChecker) checkStubs(ctx context.Context) error {
	g.repaired = g.view
	missing, err := state.MissingStubs(g.view)
	if err != nil || len(missing) == 0 {
		return err
	}
	repaired := kv.NewOverlay(g.view)
	g.repaired = repaired
	for _, m := range missing {
		f := Finding{Kind: MissingStub, Drive: m.Family, Detail: fmt.Sprintf(
			"files that were merged from a deleted fork cannot be read, because its layer %d has no record", m.Layer)}
		stub := &state.RestoreStub{Layer: m.Layer, Writer: g.writerOf(ctx, m.Blocks), Extent: m.Extent}
		if stub.Writer == 0 {
			f.Detail += "; no chunk server tells which drive wrote its blocks"
			g.report(f)
			continue
		}
		if err = stub.Put(repaired); err == nil {
			err = g.reportRepairable(f, action{Group: g.id, Stub: stub})
		} else if errs.Is(err, errs.Invalid) || errs.Is(err, errs.Stale) {
			f.Detail += fmt.Sprintf("; it cannot be restored: %v", err)
			g.report(f)
			continue
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// writerOf returns the drive for which the blocks of one layer were stored. It returns 0 if none
// can be read, or if they come from a backup that lacked the stub.
func (g *groupChecker) writerOf(ctx context.Context, blocks []tree.LiveBlock) meta.DriveID {
	for _, b := range blocks {
		if b.Rec.Cold != nil {
			return meta.DriveID(b.Rec.Cold.Owner.Drive)
		}
		for _, server := range g.cluster.Map().Holders(b.Rec.PG, b.Rec.Epoch) {
			var stored chunk.Block
			err := g.ask(ctx, server, func(ctx context.Context, c *chunkclient.Client) (err error) {
				stored, err = c.Fetch(ctx, g.cluster.Grant(chunk.RightRead), b.ID)
				return err
			})
			if err == nil {
				return meta.DriveID(stored.Owner.Drive)
			}
		}
	}
	return 0
}
