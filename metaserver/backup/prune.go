package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

const pruneBatch = 256 // deletions for each renewal of the lock

// Pruned says what a prune has removed, or would remove.
type Pruned struct {
	Backups []Verdict `json:"backups"`
	Blocks  uint64    `json:"removed_blocks"`
	Bytes   uint64    `json:"removed_bytes"`
	DryRun  bool      `json:"dry_run"`
}

// Verdict is what becomes of one backup.
type Verdict struct {
	ID      string   `json:"id"`
	State   string   `json:"state"`
	Keep    bool     `json:"keep"`
	Reasons []string `json:"reasons,omitempty"` // for keeping it
}

// Prune removes interrupted backups, those that keep does not select, and the blocks that
// no other needs. It can be interrupted at any point, and needs no key. It fails with
// errs.Busy if a backup is running or starts; claim.go has the protocol.
func (r *Repository) Prune(ctx context.Context, keep Retention, dryRun bool) (*Pruned, error) {
	if !keep.valid() {
		return nil, errs.E("", errs.Usage, "say which backups to keep", nil).WithHint("for example --keep 3, or --keep-daily 7 --keep-weekly 4")
	}
	entries, err := r.List(ctx)
	if err != nil {
		return nil, err
	}
	p := &pruner{
		Repository: r, result: Pruned{DryRun: dryRun}, now: time.Now(), lock: backupsDir + "/" + lockPrefix + rand.Text(),
		known: map[string]bool{}, needed: map[storedBlock]need{},
	}
	if !dryRun {
		defer p.unlock(ctx)
		// Backups need not wait for the plan, and this tries the permission to delete.
		if p.now, err = r.stamp(ctx, p.lock); err == nil {
			err = r.store.remove(ctx, p.lock)
		}
	}
	if err == nil {
		err = p.planBackups(ctx, entries, keep)
	}
	if err == nil {
		err = p.planBlocks(ctx)
	}
	if err == nil && !dryRun {
		err = p.execute(ctx)
	}
	if err != nil {
		return nil, errs.E("", errs.Other, "", err).WithHint(cmp.Or(errs.HintOf(err), "check that you may write and delete in the destination, and prune again"))
	}
	return &p.result, nil
}

type pruner struct {
	*Repository
	result Pruned
	now    time.Time
	lock   string
	// unsettled says that a deletion has failed and may yet take effect, so the lock must stay.
	unsettled bool

	known   map[string]bool // the backups that the plan accounts for
	needed  map[storedBlock]need
	doomed  []doomedBackup
	garbage []string
}

type storedBlock struct {
	id    chunk.BlockID
	keyID string
}

// need names the newest kept backup that has a block.
type need struct {
	by   *Manifest
	size uint32 // of its object, less what the listing has shown
}

type doomedBackup struct {
	Entry
	objects []namedObject
}

// cannotKeep stops a prune that might remove the last good backup, or blocks of unknown use.
func cannotKeep(id string, cause error) error {
	return errs.E("", errs.Other, "nothing was pruned, because backup "+id+" cannot be restored", cause).
		WithHint("see `agentdrive restore --verify-only --backup " + id + "`; to give it up, delete " + backupDir(id) + " in the destination")
}

func (p *pruner) planBackups(ctx context.Context, entries []Entry, keep Retention) error {
	byCluster, reasons := map[string][]*Manifest{}, map[string][]string{}
	for _, e := range entries {
		p.known[e.ID] = true
		switch m := e.Manifest; {
		case m != nil && m.Time.After(p.now.Add(time.Hour)): // a wrong clock must not displace the others
			reasons[m.ID] = []string{"dated in the future"}
		case m != nil:
			byCluster[m.Cluster] = append(byCluster[m.Cluster], m)
		case e.State != incomplete:
			return cannotKeep(e.ID, e.err)
		}
	}
	for _, backups := range byCluster {
		maps.Copy(reasons, keep.reasons(backups))
	}
	if len(reasons) == 0 {
		return errs.E("", errs.NotExist, "no complete backup in "+p.location, nil).WithHint("finish a backup first; it reuses the blocks that are there")
	}
	for _, e := range entries {
		if _, err := time.Parse(idLayout, e.ID); err != nil && e.Manifest == nil {
			continue // somebody else's directory
		}
		verdict, plan := Verdict{e.ID, e.State, len(reasons[e.ID]) > 0, reasons[e.ID]}, p.planRemoval
		if verdict.Keep {
			plan = p.planKeeping
		}
		if err := plan(ctx, e); err != nil {
			return err
		}
		p.result.Backups = append(p.result.Backups, verdict)
	}
	return nil
}

func (p *pruner) planKeeping(ctx context.Context, e Entry) error {
	blocks, err := p.readIndex(ctx, e.Manifest)
	if err == nil && e.Manifest.Encrypted() { // otherwise it has just been read
		err = p.checkMetadata(ctx, e.Manifest)
	}
	if unreadable(err) {
		return cannotKeep(e.ID, err)
	}
	for id, size := range blocks {
		p.needed[storedBlock{id, e.Manifest.KeyID}] = need{e.Manifest, size}
	}
	return err
}

func (p *pruner) planRemoval(ctx context.Context, e Entry) error {
	objects, err := p.store.objects(ctx, backupDir(e.ID))
	if err == nil && e.State == incomplete {
		err = checkEnded(e.ID, objects, p.now)
	}
	for _, o := range objects {
		p.result.Bytes += uint64(o.size)
	}
	p.doomed = append(p.doomed, doomedBackup{e, objects})
	return err
}

func (p *pruner) planBlocks(ctx context.Context) error {
	pattern := regexp.MustCompile(`^blocks/[0-9a-f]{2}/([0-9a-f]{32})(?:\.([0-9a-f]{16}))?$`)
	dirs, err := p.store.list(ctx, blocksDir)
	if err != nil {
		return err
	}
	for _, dir := range dirs {
		objects, err := p.store.objects(ctx, blocksDir+"/"+dir)
		if err != nil {
			return err
		}
		for _, o := range objects {
			if match := pattern.FindStringSubmatch(o.name); match != nil && match[1][:2] == dir {
				id, _ := hex.DecodeString(match[1]) // it has matched
				block := storedBlock{chunk.BlockID(id), match[2]}
				if n, ok := p.needed[block]; ok {
					p.needed[block] = need{n.by, n.size - min(n.size, uint32(o.size))}
					continue
				}
				p.result.Blocks++
			} else if !o.isPartial() {
				continue
			}
			p.garbage = append(p.garbage, o.name)
			p.result.Bytes += uint64(o.size)
		}
	}
	if err := p.checkNeeded(ctx); err != nil {
		return err
	}
	others, err := p.store.objects(ctx, backupsDir)
	for _, o := range others {
		if (o.isLock() || o.isPartial()) && p.now.Sub(o.written) > time.Hour {
			p.garbage = append(p.garbage, o.name)
		}
	}
	return err
}

// checkNeeded fails if a kept backup needs a block that the listing has not shown in full.
func (p *pruner) checkNeeded(ctx context.Context) error {
	missing := map[*Manifest]map[chunk.BlockID]error{}
	for block, n := range p.needed {
		if n.size == 0 {
			continue
		}
		// It may have been written again, by a version that compresses better.
		_, err := p.getSealed(ctx, codec{keyID: block.keyID}.blockName(block.id))
		if errs.Is(err, errs.Corrupt) && !n.by.Encrypted() {
			if missing[n.by] == nil {
				missing[n.by] = map[chunk.BlockID]error{}
			}
			missing[n.by][block.id] = err
		} else if err != nil {
			return cannotKeep(n.by.ID, err)
		}
	}
	for m, blocks := range missing {
		if err := p.checkLeftOut(ctx, m, blocks); err != nil {
			return cannotKeep(m.ID, err)
		}
	}
	return nil
}

func (p *pruner) execute(ctx context.Context) error {
	for _, b := range p.doomed {
		if err := p.removeBackup(ctx, b); err != nil {
			return err
		}
	}
	for batch := range slices.Chunk(p.garbage, pruneBatch) {
		if err := p.removeBatch(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

func gaveWay(id string) error {
	return errs.E("", errs.Busy, "the prune has stopped for backup "+id, nil).WithHint("prune again when that has finished")
}

// removeBackup first makes the backup incomplete for good. An empty heartbeat stays to the
// end, so that the next prune does not take the remains for a running backup.
func (p *pruner) removeBackup(ctx context.Context, b doomedBackup) error {
	dir := backupDir(b.ID)
	if err := p.putText(ctx, dir+"/"+heartbeatFile, ""); err != nil {
		return err
	}
	first := manifestName(b.ID)
	if b.State == incomplete {
		first = dir + "/" + claimFile
	}
	if err := p.store.remove(ctx, first); err != nil {
		return err
	}
	if _, err := p.store.stat(ctx, manifestName(b.ID)); !errors.Is(err, fs.ErrNotExist) {
		if err != nil {
			return err
		}
		return gaveWay(b.ID)
	}
	for _, o := range b.objects {
		if o.name != first && path.Base(o.name) != heartbeatFile {
			if err := p.store.remove(ctx, o.name); err != nil {
				return err
			}
		}
	}
	delete(p.known, b.ID) // if it appears again, it is alive
	return p.store.remove(ctx, dir+"/"+heartbeatFile)
}

func (p *pruner) removeBatch(ctx context.Context, names []string) error {
	deadline := time.Now().Add(batchTimeout).Round(0) // the wall clock also runs while the host is suspended
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if err := p.putText(ctx, p.lock, ""); err != nil {
		return err
	}
	ids, err := p.store.list(ctx, backupsDir)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if p.known[id] {
			continue
		}
		// Some services still list a directory that has only deleted objects.
		if objects, err := p.store.objects(ctx, backupDir(id)); err != nil || len(objects) > 0 {
			if err != nil {
				return err
			}
			return gaveWay(id)
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(transfers)
	for _, name := range names {
		g.Go(func() error {
			if ctx.Err() != nil || time.Now().After(deadline) {
				return cmp.Or(ctx.Err(), context.DeadlineExceeded)
			}
			return p.store.remove(ctx, name)
		})
	}
	err = g.Wait()
	p.unsettled = err != nil
	return err
}

func (p *pruner) unlock(ctx context.Context) {
	if p.unsettled {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = p.store.remove(ctx, p.lock) // otherwise it becomes stale
}
