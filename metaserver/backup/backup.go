package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/blockio"
)

// Result describes a new backup.
type Result struct {
	Manifest
	CopiedBlocks uint64 `json:"copied_blocks"`
	CopiedBytes  uint64 `json:"copied_bytes"`
}

// Backup adds a backup of the cluster, and copies only the blocks that the
// repository lacks. With verify it reads the others too, and replaces damaged ones.
func (r *Repository) Backup(ctx context.Context, cfg Cluster, verify bool) (_ *Result, err error) {
	cluster, err := snapshot.Connect(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer cluster.Close()
	reader, err := blockio.NewReader(blockio.ReaderConfig{Stores: cluster.Chunks, HedgeMin: blockio.ColdHedge, HedgeMax: blockio.ColdHedge})
	if err != nil {
		return nil, err
	}
	now := time.Now().UTC()
	snap, err := snapshot.Take(ctx, cluster)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, snap.Close()) }()
	m := Manifest{
		Format: format, ID: now.Format("20060102T150405.000Z"), Time: now,
		Cluster: cluster.Map().Cluster, PublicKey: hex.EncodeToString(cfg.Key.Public()),
	}
	b := &blockCopier{repository: r, cluster: cluster, reader: reader, verify: verify}
	for group := range snap.Groups {
		sum, err := r.putFile(ctx, metadataName(m.ID, int(group)), snap.Path(group))
		if err != nil {
			return nil, writeError(err)
		}
		m.Metadata = append(m.Metadata, sum)
		err = snap.View(ctx, group, func(v kv.View) error {
			version, err := state.ClusterVersion(v)
			if m.ClusterVersion = max(m.ClusterVersion, version); err != nil {
				return err
			}
			if b.group = group; group > 0 {
				return r.eachLiveBlock(ctx, v, &m, b.copy)
			}
			drives, err := state.Drives(v)
			m.Drives = len(drives)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	data, err := json.MarshalIndent(m, "", "  ")
	if err == nil {
		err = writeError(r.putSealed(ctx, manifestName(m.ID), data))
	}
	return &Result{m, b.blocks.Load(), b.bytes.Load()}, err
}

func writeError(err error) error {
	if err == nil {
		return nil
	}
	return errs.E("", errs.IO, "cannot write the backup", err).WithHint("fix the destination and run the backup again; blocks already copied are reused")
}

// putFile uploads a file and returns its SHA-256.
func (r *Repository) putFile(ctx context.Context, name, path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	h := sha256.New()
	size, err := io.Copy(h, f)
	if err != nil {
		return "", err
	}
	return hex.EncodeToString(h.Sum(nil)), r.store.put(ctx, name, io.NewSectionReader(f, 0, size), size)
}

// eachLiveBlock visits a group's blocks concurrently and counts them in total.
func (r *Repository) eachLiveBlock(ctx context.Context, v kv.View, total *Manifest, visit func(context.Context, chunk.BlockID, tree.BlockRec) error) error {
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(transfers)
	err := tree.ScanBlocks(v, chunk.BlockID{}, func(id chunk.BlockID, rec tree.BlockRec) bool {
		if rec.State == tree.BlockLive {
			g.Go(func() error { return visit(running, id, rec) })
			total.Blocks++
			total.Bytes += uint64(rec.Len)
			r.Progress(total.Bytes)
		}
		return running.Err() == nil
	})
	return cmp.Or(g.Wait(), err, ctx.Err())
}

// blockCopier copies blocks from a cluster to a repository.
type blockCopier struct {
	repository    *Repository
	cluster       *snapshot.Cluster
	reader        *blockio.Reader
	verify        bool
	group         uint32 // of the blocks being copied
	blocks, bytes atomic.Uint64
}

func (b *blockCopier) copy(ctx context.Context, id chunk.BlockID, rec tree.BlockRec) error {
	size, err := b.repository.store.size(ctx, blockName(id))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return writeError(err)
	}
	if size == int64(rec.Len)+sealSize {
		if !b.verify {
			return nil
		}
		if _, err := b.repository.getSealed(ctx, blockName(id)); !errs.Is(err, errs.Corrupt) {
			return err
		}
	}
	data := make([]byte, rec.Len, rec.Len+sealSize)
	if err := b.read(ctx, id, rec, data); err != nil {
		return errs.E("", errs.Other, fmt.Sprintf("cannot read block %v from the cluster", id), err).
			WithHint("see `agentdrive status`; if the block is lost, delete or rewrite the files that `agentdrive fsck` names")
	}
	b.blocks.Add(1)
	b.bytes.Add(uint64(rec.Len))
	return writeError(b.repository.putSealed(ctx, blockName(id), data))
}

// read waits for servers that are down, and asks all servers if the block has
// moved since the snapshot.
func (b *blockCopier) read(ctx context.Context, id chunk.BlockID, rec tree.BlockRec, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, b.cluster.Timeout)
	defer cancel()
	grant := b.cluster.GroupGrant(b.group, chunk.RightRead)
	err := b.reader.Read(ctx, grant, b.cluster.Map().Holders(rec.PG, rec.Epoch), id, 0, data)
	for err != nil && b.cluster.RefreshMap(ctx) == nil {
		err = b.reader.Read(ctx, grant, b.cluster.ChunkServers(), id, 0, data)
		if !errs.Is(err, errs.Unavailable) || snapshot.Sleep(ctx, time.Second) != nil {
			break
		}
	}
	return err
}

// Verify reads a whole backup and checks every checksum.
func (r *Repository) Verify(ctx context.Context, m *Manifest) error {
	files, err := snapshot.NewFiles()
	if err != nil {
		return err
	}
	defer files.Close()
	if err := r.fetchMetadata(ctx, m, files); err != nil {
		return err
	}
	var total Manifest
	for group := 1; group < len(m.Metadata) && err == nil; group++ {
		err = files.View(ctx, uint32(group), func(v kv.View) error {
			return r.eachLiveBlock(ctx, v, &total, func(ctx context.Context, id chunk.BlockID, _ tree.BlockRec) error {
				_, err := r.getSealed(ctx, blockName(id))
				return err
			})
		})
	}
	if errs.Is(err, errs.Corrupt) {
		return errs.E("", errs.Other, "", err).WithHint("`agentdrive backup --verify` replaces damaged blocks that the cluster still has")
	}
	return err
}
