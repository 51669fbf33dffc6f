// Package backup copies a running cluster to a directory or an S3 bucket, and
// restores it into a new cluster. docs/operations/backup.md describes the stored format.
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
	"os"
	"slices"
	"strings"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
)

const (
	format     = 1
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
}

// Repository is a location that holds backups, which share their blocks.
type Repository struct {
	// Progress is called for each block with the bytes started so far.
	Progress func(bytes uint64)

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

func manifestName(id string) string { return backupsDir + "/" + id + "/manifest" }
func metadataName(id string, group int) string {
	return fmt.Sprintf("%s/%s/group-%d", backupsDir, id, group)
}
func blockName(id chunk.BlockID) string { return fmt.Sprintf("blocks/%02x/%v", id[0], id) }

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
	if err := r.copyOut(ctx, name, &object, chunk.MaxBlock+sealSize+1); err != nil {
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
	ID       string    `json:"id"`
	State    string    `json:"state"` // "complete", "incomplete" or "unreadable"
	Manifest *Manifest `json:"manifest,omitempty"`
	err      error
}

// List returns all backups, oldest first.
func (r *Repository) List(ctx context.Context) ([]Entry, error) {
	ids, err := r.store.list(ctx, backupsDir)
	if err != nil {
		return nil, err
	}
	if len(ids) == 0 {
		return nil, errs.E("", errs.NotExist, "no backups in "+r.location, nil).WithHint("give the location that you gave to `agentdrive backup`")
	}
	var entries []Entry
	for _, id := range ids {
		e := Entry{ID: id, State: "complete"}
		if _, err := r.store.stat(ctx, manifestName(id)); errors.Is(err, fs.ErrNotExist) {
			e.State, e.err = "incomplete", errs.E("", errs.Corrupt, "backup "+id+" was interrupted or is still running", nil)
		} else if e.Manifest, e.err = r.readManifest(ctx, id); unreadable(e.err) || errs.Is(e.err, errs.Version) {
			e.State = "unreadable"
		} else if e.err != nil {
			return nil, e.err
		}
		entries = append(entries, e)
	}
	return entries, nil
}

func (r *Repository) readManifest(ctx context.Context, id string) (*Manifest, error) {
	data, err := r.getSealed(ctx, manifestName(id))
	if err != nil {
		return nil, err
	}
	m := new(Manifest)
	err = json.Unmarshal(data, m)
	if m.Format > format || m.ClusterVersion > meta.MaxClusterVersion {
		return nil, errs.E("", errs.Version, "backup "+id+" needs a newer version of agentdrive", nil)
	}
	if err != nil || m.ID != id || len(m.Metadata) < 2 {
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
		if !strings.EqualFold(e.ID, id) && (id != "" || e.State == "incomplete") {
			continue
		}
		if e.err != nil {
			return nil, errs.E("", errs.Other, "", e.err).WithHint(cmp.Or(errs.HintOf(e.err), hint))
		}
		if id == "" && slices.ContainsFunc(entries, func(o Entry) bool { return o.Manifest != nil && o.Manifest.Cluster != e.Manifest.Cluster }) {
			return nil, errs.E("", errs.Usage, r.location+" holds backups of several clusters", nil).WithHint(hint)
		}
		return e.Manifest, nil
	}
	return nil, errs.E("", errs.NotExist, strings.TrimSpace("no complete backup "+id)+" in "+r.location, nil).WithHint(hint)
}

// fetchMetadata downloads and verifies the metadata of all groups.
func (r *Repository) fetchMetadata(ctx context.Context, m *Manifest, files snapshot.Files) error {
	for group, want := range m.Metadata {
		f, err := os.Create(files.Path(uint32(group)))
		if err != nil {
			return snapshot.TempError(err)
		}
		h := sha256.New()
		if err := errors.Join(r.copyOut(ctx, metadataName(m.ID, group), io.MultiWriter(f, h), math.MaxInt64), f.Close()); err != nil {
			return err
		}
		if hex.EncodeToString(h.Sum(nil)) != want {
			return damaged(metadataName(m.ID, group), "fails its checksum")
		}
	}
	return nil
}
