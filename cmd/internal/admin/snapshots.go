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
	Name      string    `json:"name"`
	Created   time.Time `json:"created"`
	Bytes     uint64    `json:"bytes"`
	Files     uint64    `json:"files"`
	Scheduled bool      `json:"scheduled"`
}

// NewSnapshot converts a server's description.
func NewSnapshot(s meta.SnapshotInfo) Snapshot {
	return Snapshot{s.Name, time.Unix(0, s.Created).UTC(), s.Bytes, s.Files, s.Scheduled}
}

// Family is what `drive get` says about a drive's snapshots and relatives.
type Family struct {
	Ancestors   []Ancestor `json:"ancestors"` // the parent first
	Forks       []string   `json:"forks"`
	Snapshots   int        `json:"snapshots"`
	OwnBytes    uint64     `json:"own_bytes"`
	SharedBytes uint64     `json:"shared_bytes"`

	SnapshotEverySeconds uint64 `json:"snapshot_every_seconds,omitempty"`
	SnapshotKeep         uint32 `json:"snapshot_keep,omitempty"`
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
		SnapshotEverySeconds: uint64(h.Schedule.Every.Seconds()), SnapshotKeep: h.Schedule.Keep,
	}
	for _, a := range h.Ancestors {
		f.Ancestors = append(f.Ancestors, Ancestor{a.Drive, a.Snapshot, time.Unix(0, a.Forked).UTC(), a.Deleted})
	}
	for _, name := range h.Forks {
		if !meta.IsHiddenDrive(name) {
			f.Forks = append(f.Forks, name)
		}
	}
	return f, err
}
