package fsck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/internal/usage"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const concurrentBlocks = 8

// errUnchecked stands for the answer of a server that has been reported as down.
var errUnchecked = errors.New("not checked")

// ask makes a request of a chunk server. Failures that are not about one block
// are reported once, and that server is not asked again.
func (c *checker) ask(ctx context.Context, server chunk.ServerID, request func(context.Context, *chunkclient.Client) error) error {
	c.mu.Lock()
	down := c.down[server]
	c.mu.Unlock()
	if down {
		return errUnchecked
	}
	err := c.cluster.AtChunkServer(ctx, server, request)
	if err == nil || errs.Is(err, errs.NotExist) || errs.Is(err, errs.Corrupt) || errs.Is(err, errs.IO) {
		return err
	}
	c.mu.Lock()
	down, c.down[server] = c.down[server], true
	c.mu.Unlock()
	if !down && ctx.Err() == nil {
		c.report(Finding{Kind: Unchecked, Detail: fmt.Sprintf("chunk server %d: %v", server, err)})
	}
	return errUnchecked
}

func (c *checker) exists(ctx context.Context, client *chunkclient.Client, id chunk.BlockID) error {
	has, err := client.Has(ctx, c.cluster.Grant(chunk.RightRead), []chunk.BlockID{id})
	if err == nil && !has[0] {
		return errs.E("", errs.NotExist, "", nil)
	}
	return err
}

// copies is the state of one block on some servers.
type copies struct {
	intact, bad []chunk.ServerID
	unchecked   bool
	conflicting bool // copies pass their checksums, but differ from each other or in length
}

func (c *checker) readCopies(ctx context.Context, id chunk.BlockID, length uint32, servers []chunk.ServerID) (found copies) {
	var sums []uint32
	for _, server := range servers {
		err := c.ask(ctx, server, func(ctx context.Context, client *chunkclient.Client) error {
			if c.Quick {
				return c.exists(ctx, client, id)
			}
			b, err := client.Fetch(ctx, c.cluster.Grant(chunk.RightRead), id)
			if err == nil {
				found.conflicting = found.conflicting || len(b.Data) != int(length) || sums != nil && !slices.Equal(sums, b.Sums)
				sums = b.Sums
			}
			return err
		})
		switch {
		case err == nil:
			found.intact = append(found.intact, server)
		case errors.Is(err, errUnchecked):
			found.unchecked = true
		default:
			found.bad = append(found.bad, server)
		}
	}
	return found
}

// inspect asks the group's leader for the current state of blocks.
func (g *groupChecker) inspect(ctx context.Context, server chunk.ServerID, blocks ...chunk.Info) ([]snapshot.BlockStatus, error) {
	var reply snapshot.BlocksReply
	err := g.cluster.Call(ctx, g.id, snapshot.CallBlocks, &snapshot.BlocksCall{Group: g.id, Blocks: blocks, Server: server}, &reply)
	return reply.Blocks, err
}

// current returns the record of a block that may have been moved or converted
// since the snapshot, or nil if it has been freed.
func (g *groupChecker) current(ctx context.Context, id chunk.BlockID) (*tree.BlockRec, error) {
	status, err := g.inspect(ctx, 0, chunk.Info{ID: id})
	if err != nil || status[0].Record == nil || status[0].Record.State != tree.BlockLive {
		return nil, err
	}
	return status[0].Record, nil
}

func (g *groupChecker) checkAgain(ctx context.Context, id chunk.BlockID, rec tree.BlockRec) (lost bool, err error) {
	if err := g.cluster.RefreshMap(ctx); err != nil {
		return false, err
	}
	return g.checkBlock(ctx, id, rec)
}

// checkBlock reports bad copies of a block, and returns whether its data is lost.
func (g *groupChecker) checkBlock(ctx context.Context, id chunk.BlockID, rec tree.BlockRec) (lost bool, err error) {
	if rec.Cold != nil {
		return g.checkCold(ctx, id, rec)
	}
	members := g.cluster.Map().Holders(rec.PG, rec.Epoch)
	found := g.readCopies(ctx, id, rec.Len, members)
	if found.conflicting || len(found.bad) == 0 && len(members) > 0 {
		return found.conflicting, nil
	}
	now, err := g.current(ctx, id)
	if now == nil || err != nil {
		return false, err
	}
	if now.Epoch != rec.Epoch || now.Cold != nil {
		return g.checkAgain(ctx, id, *now)
	}
	if len(found.intact) == 0 {
		others := slices.DeleteFunc(g.cluster.ChunkServers(), func(s chunk.ServerID) bool { return slices.Contains(members, s) })
		if found.intact = g.readCopies(ctx, id, rec.Len, others).intact; len(found.intact) == 0 {
			return !found.unchecked, nil
		}
	}
	for _, server := range found.bad {
		if slices.Contains(rec.Missing, server) || slices.Contains(now.Missing, server) {
			g.mu.Lock()
			g.summary.PendingCopies++
			g.mu.Unlock()
			continue
		}
		f := Finding{Kind: BadCopy, Detail: fmt.Sprintf("block %v is missing or corrupt on chunk server %d", id, server)}
		if err == nil {
			err = g.reportRepairable(f, action{Block: id, Server: server, Source: found.intact[0]})
		}
	}
	return false, err
}

// checkCopies checks every live block, and names the files of lost ones.
func (g *groupChecker) checkCopies(ctx context.Context) error {
	for after, more := (chunk.BlockID{}), true; more; {
		lost := map[chunk.BlockID]bool{}
		workers, running := errgroup.WithContext(ctx)
		workers.SetLimit(concurrentBlocks)
		more = false
		err := tree.ScanBlocks(g.view, after, func(id chunk.BlockID, rec tree.BlockRec) bool {
			after = id
			if rec.State != tree.BlockLive {
				return true
			}
			workers.Go(func() error {
				isLost, err := g.checkBlock(running, id, rec)
				g.mu.Lock()
				defer g.mu.Unlock()
				if isLost {
					lost[id] = true
				}
				if rec.Cold != nil && rec.Cold.InS3() {
					g.buckets[rec.Cold.Bucket] = true
				}
				g.summary.Blocks++
				g.summary.Bytes += uint64(rec.Len)
				g.Progress(g.summary.Bytes)
				return err
			})
			g.mu.Lock()
			defer g.mu.Unlock()
			more = uint64(len(lost)) >= g.Batch
			return !more && running.Err() == nil
		})
		if err := cmp.Or(workers.Wait(), err, ctx.Err()); err != nil {
			return err
		}
		if err := g.reportLost(lost); err != nil {
			return err
		}
	}
	return nil
}

// reportVanished names the files whose versions a user's bucket has dropped, and takes their blocks out of lost.
// It is no damage if only the base of a fork, or a file that a refresh has replaced, has such a version.
func (g *groupChecker) reportVanished(lost map[chunk.BlockID]bool) error {
	vanished := map[chunk.BlockID]bool{}
	for id := range lost {
		if rec, _, err := tree.Block(g.view, id); err != nil {
			return err
		} else if rec.Source() != nil {
			vanished[id] = true
			delete(lost, id)
		}
	}
	for i := 0; i < len(g.trees) && len(vanished) > 0; i++ {
		files := g.trees[i]
		findings := g.newFileFindings(files, VanishedFile)
		err := files.FilesUsing(g.view, vanished, func(ino meta.Ino, bytes uint64) error {
			if removed, err := usage.IsRemoved(g.view, files.Space, ino); err != nil || removed {
				return err
			}
			return findings.add(ino, fmt.Sprintf("%d bytes are in a version that the imported bucket no longer serves", bytes))
		})
		if err := errors.Join(err, findings.flush()); err != nil {
			return err
		}
	}
	return nil
}

func (g *groupChecker) reportLost(lost map[chunk.BlockID]bool) error {
	if err := g.reportVanished(lost); err != nil || len(lost) == 0 {
		return err
	}
	for _, files := range g.trees {
		findings := g.newFileFindings(files, DamagedFile)
		err := files.FilesUsing(g.view, lost, func(ino meta.Ino, bytes uint64) error {
			return findings.add(ino, fmt.Sprintf("%d bytes are in blocks without an intact copy", bytes))
		})
		if err := errors.Join(err, findings.flush()); err != nil {
			return err
		}
	}
	unreadable, err := usage.Unreadable(g.view, lost)
	if err != nil || len(unreadable) == 0 {
		return err
	}
	return g.reportBases(unreadable)
}

// reportBases names the forks that keep lost blocks. Other blocks that no file has are being freed.
func (g *groupChecker) reportBases(lost map[chunk.BlockID]bool) error {
	bases, err := usage.Bases(g.view)
	for i := 0; i < len(bases) && err == nil; i++ {
		forks := bases[i].Forks
		findings := g.newFileFindings(fileTree{bases[i].Space, forks[0]}, DamagedBase)
		err = bases[i].FilesUsing(g.view, lost, func(ino meta.Ino, bytes uint64) error {
			return findings.add(ino, fmt.Sprintf("%d bytes of an earlier version have no intact copy; no file has them, "+
				"but they are kept until these forks are deleted: %s", bytes, strings.Join(forks, ", ")))
		})
		err = errors.Join(err, findings.flush())
	}
	return err
}

// findLeaks lists every chunk server and reports the group's blocks that have no
// record and can never get one.
func (g *groupChecker) findLeaks(ctx context.Context) error {
	for _, server := range g.cluster.ChunkServers() {
		for after, more := (chunk.BlockID{}), true; more; {
			var page, unknown []chunk.Info
			err := g.ask(ctx, server, func(ctx context.Context, c *chunkclient.Client) (err error) {
				page, err = c.List(ctx, g.cluster.Grant(chunk.RightRead), nil, after, chunk.MaxPerCall)
				return err
			})
			if err != nil && !errors.Is(err, errUnchecked) {
				return err
			}
			more = len(page) == chunk.MaxPerCall
			for _, b := range page {
				after = b.ID
				if own, err := state.AnswersFor(g.view, g.id, b.Owner); err != nil {
					return err
				} else if !own {
					continue
				}
				g.stored.Add(b.Len)
				if known, err := tree.PieceKnown(g.view, server, b.ID); err != nil {
					return err
				} else if !known {
					unknown = append(unknown, b)
				}
			}
			if err := g.reportLeaks(ctx, server, unknown); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// reportLeaks sorts out the blocks that are merely newer than the snapshot.
func (g *groupChecker) reportLeaks(ctx context.Context, server chunk.ServerID, unknown []chunk.Info) error {
	if len(unknown) == 0 {
		return nil
	}
	statuses, err := g.inspect(ctx, server, unknown...)
	for i, status := range statuses {
		b := unknown[i]
		if status.Record != nil || status.Pending {
			continue
		}
		// The cluster may have deleted it after it was listed.
		if g.ask(ctx, server, func(ctx context.Context, c *chunkclient.Client) error { return g.exists(ctx, c, b.ID) }) == nil {
			g.leaked.Add(b.Len)
			f := Finding{Kind: LeakedBlock, Detail: fmt.Sprintf("block %v of %d bytes on chunk server %d, stored for drive %d by session %d of group %d",
				b.ID, b.Len, server, b.Owner.Drive, b.Owner.Session, b.Owner.Group)}
			if err == nil {
				err = g.reportRepairable(f, action{Block: b.ID, Server: server})
			}
		}
	}
	return err
}
