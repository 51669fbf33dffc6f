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
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/blockio"
)

// Result describes a new backup.
type Result struct {
	Manifest
	CopiedBlocks uint64 `json:"copied_blocks"`
	CopiedBytes  uint64 `json:"copied_bytes"`
	// Archived counts blocks that were copied again because the bucket had archived them.
	Archived uint64 `json:"archived_blocks,omitempty"`
	// Expires is when a lifecycle rule of the bucket deletes the first of its objects.
	Expires time.Time `json:"expires,omitzero"`
	// NewKey says that no earlier backup in the destination is encrypted with this key.
	NewKey bool `json:"new_key,omitempty"`
	// KeyChanged says that the cluster's previous backup there is encrypted with another key.
	KeyChanged bool `json:"key_changed,omitempty"`
	// LeftOut counts blocks without an intact copy, which no file of a drive or snapshot has.
	LeftOut uint64 `json:"left_out_blocks,omitempty"`
}

// Backup adds a backup of the cluster, and copies only the blocks that the
// repository lacks, has archived or will soon expire. With verify it reads the others
// too, and replaces damaged ones.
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
		Format: plainFormat, ID: now.Format(idLayout), Time: now,
		Cluster: cluster.Map().Cluster, PublicKey: hex.EncodeToString(cfg.Key.Public()),
	}
	b := &blockCopier{repository: r, cluster: cluster, reader: reader, verify: verify}
	if err := b.prepare(ctx, &m); err != nil {
		return nil, writeError(err)
	}
	release, err := r.claim(ctx, m.ID)
	if err != nil {
		return nil, writeError(err)
	}
	defer release()
	groupOf := map[meta.DriveID]uint32{}
	for group := range snap.Groups {
		sum, object, err := r.putMetadata(ctx, b.codec, metadataName(m.ID, int(group)), snap.Path(group))
		if err != nil {
			return nil, writeError(err)
		}
		b.noteExpiry(object)
		m.Metadata = append(m.Metadata, sum)
		err = snap.View(ctx, group, func(v kv.View) error {
			if err := checkNotRolledBack(v); err != nil {
				return err
			}
			version, err := state.ClusterVersion(v)
			m.ClusterVersion = max(m.ClusterVersion, version)
			if err != nil {
				return err
			}
			b.group = group
			if group > 0 {
				if err := checkListed(v, group, groupOf); err != nil {
					return err
				}
				if err := r.eachLiveBlock(ctx, v, &m, r.IncludeBuckets, b.copy); err != nil {
					return err
				}
				leftOut, err := b.missing.check(v)
				b.leftOut += leftOut
				return err
			}
			drives, err := state.Drives(v)
			m.Drives = len(drives)
			for _, d := range drives {
				groupOf[d.ID] = d.Group
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return b.finish(ctx, m)
}

// prepare chooses the format and key of the backup m.
func (b *blockCopier) prepare(ctx context.Context, m *Manifest) error {
	r := b.repository
	earlier, err := r.entries(ctx)
	if err != nil {
		return err
	}
	if b.codec, err = r.chooseCodec(earlier, cmp.Or(r.Key.Secret, b.cluster.Key)); err != nil || !b.codec.encrypts() {
		return err
	}
	m.Format, m.KeyID, m.KeyFile = encryptedFormat, b.codec.keyID, r.Key.File
	b.newKey = !slices.ContainsFunc(earlier, func(e Entry) bool { return e.Manifest != nil && e.Manifest.KeyID == m.KeyID })
	for _, e := range earlier {
		if e.Manifest != nil && e.Manifest.Cluster == m.Cluster && e.Manifest.Encrypted() {
			b.keyChanged = e.Manifest.KeyID != m.KeyID
		}
	}
	b.previous, err = r.latestIndex(ctx, earlier, m)
	return err
}

// finish writes the index and the manifest.
func (b *blockCopier) finish(ctx context.Context, m Manifest) (*Result, error) {
	if m.Encrypted() {
		object, err := b.repository.putIndex(ctx, &m, b.index)
		if err != nil {
			return nil, writeError(err)
		}
		b.noteExpiry(object)
		m.MAC = b.codec.mac(&m)
	} else {
		m.MAC = newCodec(b.cluster.Key).mac(&m)
	}
	data, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return nil, err
	}
	object, err := b.repository.commit(ctx, m.ID, data)
	b.noteExpiry(object)
	return &Result{m, b.blocks.Load(), b.bytes.Load(), b.archived.Load(), b.expires, b.newKey, b.keyChanged, b.leftOut}, err
}

func writeError(err error) error {
	if err == nil || errs.HintOf(err) != "" {
		return err
	}
	return errs.E("", errs.IO, "cannot write the backup", err).WithHint("fix the destination and run the backup again; blocks already copied are reused")
}

// putFile uploads a file and returns its SHA-256.
func (r *Repository) putFile(ctx context.Context, name, path string) (sum string, _ objectInfo, _ error) {
	f, err := os.Open(path)
	if err != nil {
		return "", objectInfo{}, err
	}
	defer f.Close()
	h := sha256.New()
	size, err := io.Copy(h, f)
	if err != nil {
		return "", objectInfo{}, err
	}
	object, err := r.store.put(ctx, name, io.NewSectionReader(f, 0, size), size)
	return hex.EncodeToString(h.Sum(nil)), object, err
}

// eachLiveBlock visits a group's blocks concurrently and counts them in total. Without
// inBuckets, it only counts the blocks that are in users' buckets.
func (r *Repository) eachLiveBlock(
	ctx context.Context, v kv.View, total *Manifest, inBuckets bool, visit func(context.Context, chunk.BlockID, tree.BlockRec) error,
) error {
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(transfers)
	err := tree.ScanBlocks(v, chunk.BlockID{}, func(id chunk.BlockID, rec tree.BlockRec) bool {
		switch source := rec.Source(); {
		case rec.State != tree.BlockLive:
		case source != nil && !inBuckets:
			total.BucketBytes += uint64(rec.Len)
			if !slices.Contains(total.Buckets, source.Location) {
				total.Buckets = append(total.Buckets, source.Location)
			}
		default:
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
	repository              *Repository
	cluster                 *snapshot.Cluster
	reader                  *blockio.Reader
	codec                   codec
	previous                index // of an earlier backup with the same key
	verify                  bool
	newKey, keyChanged      bool
	group                   uint32 // of the blocks being copied
	blocks, bytes, archived atomic.Uint64
	missing                 missingBlocks
	leftOut                 uint64

	mu      sync.Mutex
	expires time.Time // the earliest among the backup's objects
	index   []byte
}

// noteBlock records the object that holds a block of the backup.
func (b *blockCopier) noteBlock(id chunk.BlockID, o objectInfo) {
	b.noteExpiry(o)
	if b.codec.encrypts() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.index = appendIndexEntry(b.index, id, o.size)
	}
}

func (b *blockCopier) noteExpiry(o objectInfo) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !o.expires.IsZero() && (b.expires.IsZero() || o.expires.Before(b.expires)) {
		b.expires = o.expires
	}
}

// reuse reports whether the repository has a copy of a block that the backup can rely on.
func (b *blockCopier) reuse(ctx context.Context, id chunk.BlockID, rec tree.BlockRec) (bool, error) {
	object, err := b.repository.store.stat(ctx, b.codec.blockName(id))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, writeError(err)
	case object.archived:
		b.archived.Add(1)
		return false, nil
	case !b.codec.encrypts() && object.size != int64(rec.Len)+sealSize || object.expiresSoon(time.Now()):
		return false, nil
	}
	// Only an index knows the right size of a compressed block.
	if size, known := b.previous[id]; b.verify || b.codec.encrypts() && (!known || object.size != int64(size)) {
		_, err = b.repository.getBlock(ctx, b.codec, id)
		if unreadable(err) {
			return false, nil
		}
	}
	b.noteBlock(id, object)
	return err == nil, err
}

func (b *blockCopier) copy(ctx context.Context, id chunk.BlockID, rec tree.BlockRec) error {
	if reused, err := b.reuse(ctx, id, rec); reused || err != nil {
		return err
	}
	data := make([]byte, rec.Len, rec.Len+sealSize)
	if err := b.read(ctx, id, rec, data); err != nil {
		err = errs.E("", errs.Other, fmt.Sprintf("cannot read block %v from the cluster", id), err).WithHint(readHint(err))
		if errs.Is(err, errs.Corrupt) || errs.Is(err, errs.NotExist) {
			b.missing.add(id, err)
			return nil
		}
		return err
	}
	b.blocks.Add(1)
	b.bytes.Add(uint64(rec.Len))
	object, err := b.repository.putBlock(ctx, b.codec, id, data)
	b.noteBlock(id, object)
	return writeError(err)
}

// readHint advises giving up files only where the cluster has shown a block to be bad.
func readHint(err error) string {
	const giveUp = "delete or rewrite the files that `agentdrive fsck` names"
	switch errs.KindOf(err) {
	case errs.Corrupt:
		return "the block has no intact copy: " + giveUp
	case errs.NotExist:
		return "run the backup again: the blocks of deleted files are freed if it pauses for over a minute. " +
			"If it stops at the same block again, " + giveUp
	}
	return "no data is known to be lost: check the chunk servers and the S3 tier with `agentdrive status`, and run the backup again"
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
		if !errs.Is(err, errs.Unavailable) || retry.Sleep(ctx, time.Second) != nil {
			break
		}
	}
	return err
}

// checkNotRolledBack keeps outdated metadata from becoming the newest backup.
func checkNotRolledBack(v kv.View) error {
	rollback, err := state.Rollback(v)
	if err != nil || !rollback.Pending() {
		return err
	}
	return errs.E("", errs.Refused, "the metadata is older than the data on the chunk servers", nil).
		WithHint("follow `agentdrive status`, then back up again")
}

// checkListed refuses a backup whose restore would drop drives.
func checkListed(v kv.View, group uint32, groupOf map[meta.DriveID]uint32) error {
	n, err := state.CountUnlisted(v, func(d state.DriveState) bool { return groupOf[d.ID] == group })
	if err != nil || n == 0 {
		return err
	}
	return errs.E("", errs.Refused, fmt.Sprintf("group %d has %d drives that are not in the cluster's list of drives", group, n), nil).
		WithHint("run `agentdrive fsck --repair`, then back up again")
}
