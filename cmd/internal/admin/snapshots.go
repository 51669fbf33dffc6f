package admin

import (
	"context"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Metadata implements cli.Cluster.
func (c *Client) Metadata() *metaclient.Client { return c.mc }

// Snapshot is one snapshot of a drive.
type Snapshot struct {
	Name       string    `json:"name"`
	Created    time.Time `json:"created"`
	Bytes      uint64    `json:"bytes"`
	Files      uint64    `json:"files"`
	Scheduled  bool      `json:"scheduled"`
	FreesBytes *uint64   `json:"frees_bytes,omitempty"` // by deleting it; only in a list
}

// NewSnapshot converts a server's description.
func NewSnapshot(s meta.SnapshotInfo) Snapshot {
	return Snapshot{s.Name, time.Unix(0, s.Created).UTC(), s.Bytes, s.Files, s.Scheduled, nil}
}

// Family is what `drive get` says about a drive's snapshots and relatives.
type Family struct {
	Ancestors   []Ancestor `json:"ancestors"` // the parent first
	Forks       []string   `json:"forks"`
	Snapshots   int        `json:"snapshots"`
	OwnBytes    uint64     `json:"own_bytes"`
	SharedBytes uint64     `json:"shared_bytes"`
	// S3Bytes has the bytes of the drive, its snapshots and its relatives, by bucket.
	S3Bytes map[string]uint64 `json:"family_s3_bytes,omitempty"`
	Space   *meta.SpaceUse    `json:"-"` // for Drive.Retention

	SnapshotEverySeconds uint64 `json:"snapshot_every_seconds,omitempty"`
	SnapshotKeep         uint32 `json:"snapshot_keep,omitempty"`

	History *History `json:"history,omitempty"`
	Source  *Source  `json:"source,omitempty"`
}

// History is meta.TimelineStatus.
type History struct {
	KeepSeconds uint64    `json:"keep_seconds"`
	Start       time.Time `json:"start"`
	Shortened   time.Time `json:"shortened,omitzero"`
	Entries     uint64    `json:"entries"`
	LogBytes    uint64    `json:"log_bytes"`
	DataBytes   uint64    `json:"data_bytes"`
	MaxBytes    uint64    `json:"max_bytes,omitempty"`
}

// Ancestor is a drive from which the next generation was forked.
type Ancestor struct {
	Drive    string    `json:"drive"`
	Snapshot string    `json:"snapshot,omitempty"`
	Forked   time.Time `json:"forked"`
	Deleted  bool      `json:"deleted"`
}

// Family implements cli.Cluster.
func (c *Client) Family(ctx context.Context, drive string) (*Family, error) {
	if _, _, isSnapshot := meta.SplitSnapshot(drive); isSnapshot {
		return nil, nil
	}
	h, err := c.mc.History(ctx, drive, true)
	if errs.Is(err, errs.Unsupported) {
		return nil, nil
	}
	f := &Family{
		Ancestors: []Ancestor{}, Forks: []string{}, Snapshots: len(h.Snapshots), OwnBytes: h.OwnBytes, SharedBytes: h.SharedBytes,
		SnapshotEverySeconds: uint64(h.Schedule.Every.Seconds()), SnapshotKeep: h.Schedule.Keep, S3Bytes: h.FamilyS3, Space: h.Space,
	}
	if t := h.Timeline; t != nil {
		f.History = &History{KeepSeconds: uint64(t.Keep.Seconds()), Start: time.Unix(0, t.Start).UTC(), Entries: t.Entries, LogBytes: t.LogBytes, DataBytes: t.DataBytes, MaxBytes: t.MaxBytes}
		if t.Shortened != 0 {
			f.History.Shortened = time.Unix(0, t.Shortened).UTC()
		}
	}
	for _, a := range h.Ancestors {
		f.Ancestors = append(f.Ancestors, Ancestor{a.Drive, a.Snapshot, time.Unix(0, a.Forked).UTC(), a.Deleted})
	}
	for _, name := range h.Forks {
		if !meta.IsHiddenDrive(name) {
			f.Forks = append(f.Forks, name)
		}
	}
	if err == nil {
		f.Source, err = c.source(ctx, drive)
	}
	return f, err
}
