// Package backup copies a running cluster to a directory or an S3 bucket, and
// restores it into a new cluster or reads single drives from it.
// DESIGN.md describes the stored format.
//
// This package is not a supported API.
package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

const (
	plainFormat     = 1
	encryptedFormat = 2

	idLayout   = "20060102T150405.000Z"
	incomplete = "incomplete"
	maxSealed  = chunk.MaxBlock + 64<<10 // bytes of a block's object, with room for its encoding
	blocksDir  = "blocks"
	backupsDir = "backups"
	sealSize   = 1 + 2*sha256.Size + 1
	transfers  = 8 // blocks in flight
)

// Cluster says how to reach a cluster.
type Cluster = snapshot.Config

// Manifest describes a backup. It is written last, so a backup without one was interrupted.
type Manifest struct {
	Format         int                 `json:"format"`
	ID             string              `json:"id"`
	Time           time.Time           `json:"time"`
	Cluster        string              `json:"cluster"`
	ClusterVersion meta.ClusterVersion `json:"cluster_version"`
	PublicKey      string              `json:"public_key"`      // identifies the cluster key
	Metadata       []string            `json:"metadata_sha256"` // by group
	Drives         int                 `json:"drives"`          // including those that hold volumes
	Blocks         uint64              `json:"blocks"`
	Bytes          uint64              `json:"bytes"`

	// BucketBytes is the data that imported drives read from the Buckets. If it is not 0, the backup has none of that data.
	BucketBytes uint64   `json:"bucket_bytes,omitempty"`
	Buckets     []string `json:"buckets,omitempty"`

	// Of an encrypted backup.
	KeyID   string `json:"key_id,omitempty"`
	KeyFile string `json:"key_file,omitempty"` // where the key was
	Index   string `json:"index_sha256,omitempty"`

	// MAC is made with the backup's key, or with the cluster key if it is not encrypted. Older plain backups have none.
	MAC string `json:"mac,omitempty"`
}

// leavesInBucket reports whether a block is in a user's bucket and not in the backup.
func (m *Manifest) leavesInBucket(rec *tree.BlockRec) bool {
	return m.BucketBytes > 0 && rec.Source() != nil
}

// Repository is a location that holds backups, which share their blocks.
type Repository struct {
	// Progress is called for each block with the bytes started so far.
	Progress func(bytes uint64)
	// Waiting, if set, is called when a backup has to wait for a prune.
	Waiting func()
	// Label, if set, returns the hidden drive that a record describes and what Verify should call it.
	Label func(meta.Record) (drive, label string)
	// Key is for encrypted backups. For Backup and Restore, the default is the key of their cluster.
	Key        Key
	Encryption Encryption
	// IncludeBuckets makes Backup copy the data that imported drives read from their buckets.
	IncludeBuckets bool

	location string
	store    objectStore
}

// Open opens a directory or s3://BUCKET/PREFIX.
func Open(ctx context.Context, location string) (*Repository, error) {
	store, err := openStore(ctx, location)
	if err != nil {
		return nil, err
	}
	return &Repository{Progress: func(uint64) {}, location: location, store: store}, nil
}

func backupDir(id string) string    { return backupsDir + "/" + id }
func manifestName(id string) string { return backupDir(id) + "/manifest" }
func metadataName(id string, group int) string {
	return fmt.Sprintf("%s/%s/group-%d", backupsDir, id, group)
}
func blockName(id chunk.BlockID) string { return fmt.Sprintf("%s/%02x/%v", blocksDir, id[0], id) }

func damaged(name, how string) error {
	return errs.E("", errs.Corrupt, fmt.Sprintf("the backup is damaged: %s %s", name, how), nil)
}

// seal returns the trailer of an object. It covers the name, so that an object
// under the wrong name is detected too.
func seal(name string, data []byte) []byte {
	h := sha256.New()
	h.Write([]byte(name))
	h.Write(data)
	return fmt.Appendf(nil, "\n%x\n", h.Sum(nil))
}

func (r *Repository) putSealed(ctx context.Context, name string, data []byte) (objectInfo, error) {
	data = append(data, seal(name, data)...)
	return r.store.put(ctx, name, bytes.NewReader(data), int64(len(data)))
}

// getSealed returns errs.Corrupt if the object is missing or fails its checksum.
func (r *Repository) getSealed(ctx context.Context, name string) ([]byte, error) {
	var object bytes.Buffer
	if err := r.copyOut(ctx, name, &object, maxSealed); err != nil {
		return nil, err
	}
	data := object.Next(max(object.Len()-sealSize, 0))
	if !bytes.Equal(object.Bytes(), seal(name, data)) {
		return nil, damaged(name, "fails its checksum")
	}
	return data, nil
}

func (r *Repository) copyOut(ctx context.Context, name string, w io.Writer, limit int64) error {
	body, err := r.store.get(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return damaged(name, "is missing")
	} else if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(w, io.LimitReader(body, limit))
	return err
}

// Entry is one backup in a listing.
type Entry struct {
	ID        string    `json:"id"`
	State     string    `json:"state"` // "complete", "incomplete" or "unreadable"
	Manifest  *Manifest `json:"manifest,omitempty"`
	err       error
	encrypted bool
}

// List returns all backups, oldest first.
func (r *Repository) List(ctx context.Context) ([]Entry, error) {
	entries, err := r.entries(ctx)
	if err == nil && len(entries) == 0 {
		return nil, errs.E("", errs.NotExist, "no backups in "+r.location, nil).WithHint("give the location that you gave to `agentdrive backup`")
	}
	return entries, err
}

func (r *Repository) entries(ctx context.Context) ([]Entry, error) {
	ids, err := r.store.list(ctx, backupsDir)
	if err != nil {
		return nil, err
	}
	entries := make([]Entry, len(ids))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(transfers)
	for i, id := range ids {
		g.Go(func() (err error) {
			entries[i], err = r.entry(ctx, id)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return entries, nil
}

func (r *Repository) entry(ctx context.Context, id string) (Entry, error) {
	if _, err := r.store.stat(ctx, manifestName(id)); errors.Is(err, fs.ErrNotExist) {
		return Entry{ID: id, State: incomplete, err: errs.E("", errs.Corrupt, "backup "+id+" was interrupted or is still running", nil)}, nil
	}
	m, err := r.readManifest(ctx, id)
	if unreadable(err) || errs.Is(err, errs.Version) {
		_, noIndex := r.store.stat(ctx, indexName(id))
		return Entry{ID: id, State: "unreadable", err: err, encrypted: !errors.Is(noIndex, fs.ErrNotExist)}, nil
	} else if err != nil {
		return Entry{}, err
	}
	return Entry{ID: id, State: "complete", Manifest: m, encrypted: m.Encrypted()}, nil
}

func (r *Repository) readManifest(ctx context.Context, id string) (*Manifest, error) {
	data, err := r.getSealed(ctx, manifestName(id))
	if err != nil {
		return nil, err
	}
	m := new(Manifest)
	err = json.Unmarshal(data, m)
	if m.Format > encryptedFormat || m.ClusterVersion > meta.MaxClusterVersion {
		return nil, errs.E("", errs.Version, "backup "+id+" needs a newer version of agentdrive", nil)
	}
	if err != nil || m.ID != id || len(m.Metadata) < 2 || m.Encrypted() != (m.KeyID != "") || strings.Trim(m.KeyID, "0123456789abcdef") != "" {
		return nil, damaged(manifestName(id), "is not a manifest")
	}
	return m, nil
}

// Find returns the manifest of a backup, or of the newest finished one if id is "".
func (r *Repository) Find(ctx context.Context, id string) (*Manifest, error) {
	const hint = "list the backups with --list, and choose one with --backup"
	entries, err := r.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range slices.Backward(entries) {
		if !strings.EqualFold(e.ID, id) && (id != "" || e.State == incomplete) {
			continue
		}
		if e.err != nil {
			return nil, errs.E("", errs.Other, "", e.err).WithHint(cmp.Or(errs.HintOf(e.err), hint))
		}
		if id == "" && slices.ContainsFunc(entries, func(o Entry) bool { return o.Manifest != nil && o.Manifest.Cluster != e.Manifest.Cluster }) {
			return nil, errs.E("", errs.Usage, r.location+" holds backups of several clusters", nil).WithHint(hint)
		}
		// Anybody who can write to the destination could have made it.
		if id == "" && !e.encrypted && slices.ContainsFunc(entries, func(o Entry) bool { return o.encrypted }) {
			return nil, errs.E("", errs.Usage, "the newest backup is not encrypted, though earlier ones are", nil).WithHint(hint)
		}
		return e.Manifest, nil
	}
	return nil, errs.E("", errs.NotExist, strings.TrimSpace("no complete backup "+id)+" in "+r.location, nil).WithHint(hint)
}

// fetchMetadata downloads and verifies the metadata of all groups.
func (r *Repository) fetchMetadata(ctx context.Context, c codec, m *Manifest, files snapshot.Files) error {
	for group := range m.Metadata {
		if err := r.fetchGroup(ctx, c, m, files, uint32(group)); err != nil {
			return err
		}
	}
	return nil
}

// copyChecked downloads an object whose SHA-256 is in a manifest.
func (r *Repository) copyChecked(ctx context.Context, name, sum string, w io.Writer) error {
	h := sha256.New()
	err := r.copyOut(ctx, name, io.MultiWriter(w, h), math.MaxInt64)
	if err == nil && hex.EncodeToString(h.Sum(nil)) != sum {
		return damaged(name, "fails its checksum")
	}
	return err
}
