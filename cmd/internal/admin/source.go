package admin

import (
	"context"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// SourceState says how a drive relates to its bucket.
type SourceState string

// States of a Source.
const (
	SourceImporting SourceState = "importing"
	SourceMirror    SourceState = "mirror"
	SourceFork      SourceState = "fork"
	SourceDetached  SourceState = "detached"
)

// Source is the user's bucket behind an imported drive and its forks.
type Source struct {
	Location  string      `json:"location"` // empty for an API key
	State     SourceState `json:"state"`
	Versioned bool        `json:"versioned"`
	Listed    time.Time   `json:"listed,omitzero"` // of a mirror: its last import or refresh
	// Bytes is the data of the drive, its snapshots and its relatives that is only in the bucket.
	Bytes uint64 `json:"family_bytes"`
	// Service is zero for an API key, and for a drive that has not recorded one yet.
	Service   chunk.Service `json:"service,omitzero"`
	Detaching bool          `json:"detaching,omitempty"`
}

// source returns nil for a drive without a bucket behind it.
func (c *Client) source(ctx context.Context, drive string) (*Source, error) {
	r, err := c.mc.Source(ctx, drive, true)
	if errs.Is(err, errs.Refused) { // by an older control plane
		return nil, nil
	} else if err != nil || r.Source == nil {
		return nil, err
	}
	s := &Source{Location: r.Source.Location, State: SourceImporting, Versioned: r.Source.Versioned, Bytes: r.Bytes, Service: r.Source.Service, Detaching: r.Source.Copying}
	switch {
	case r.Source.Detached:
		s.State = SourceDetached
	case r.Source.Role == meta.SourceMirror:
		s.State, s.Listed = SourceMirror, time.Unix(0, r.Source.Listed).UTC()
	case r.Source.Role == meta.SourceFork:
		s.State = SourceFork
	}
	return s, nil
}
