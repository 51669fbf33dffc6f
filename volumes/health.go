package volumes

import (
	"context"
	"time"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// State says whether a volume works.
type State string

// States of a volume.
const (
	Detached  State = "detached"
	Attaching State = "attaching"
	Attached  State = "attached" // confirmed to work
	Detaching State = "detaching"
	Failed    State = "failed"
	Unknown   State = "unknown" // it has a holder, but nothing confirms that it works
)

// Values of Holder.Health. Holders that do not check themselves leave it empty.
const (
	healthStarting = "starting"
	healthGood     = "good"
	healthFailed   = "failed"
)

// startLimit is how long a volume counts as Attaching.
const startLimit = time.Minute

// Condition is a State, with the reason for Failed and Unknown.
type Condition struct {
	State State  `json:"state"`
	Why   string `json:"why,omitempty"`
}

// Holding is a volume that has a holder.
type Holding struct {
	Ref
	Holder  Holder
	Session meta.SessionID // 0 if the holder has none
	Condition
}

// Holdings returns the volumes of all workspaces that have a holder. It needs the cluster key.
func Holdings(ctx context.Context, mc *metaclient.Client) ([]Holding, error) {
	all, reports, err := Inventory(ctx, mc)
	if err != nil {
		return nil, err
	}
	return reports.Holdings(all), nil
}

// Holdings returns those of the volumes that have a holder.
func (r Reports) Holdings(all []*Volume) (held []Holding) {
	for _, v := range all {
		if v.Status.Holder != nil && v.Phase == PhaseReady {
			h := Holding{Ref: v.Ref, Holder: *v.Status.Holder, Session: r[v.UID].Session}
			h.Condition = h.Holder.condition(h.Session != 0, time.Now())
			held = append(held, h)
		}
	}
	return held
}

// condition trusts a good report only while the holder renews its session.
func (h *Holder) condition(hasSession bool, now time.Time) Condition {
	switch {
	case h.Health == healthFailed:
		return Condition{Failed, h.Failure}
	case h.Health == healthStarting && now.Sub(h.Since).Abs() < startLimit:
		return Condition{State: Attaching}
	case !hasSession:
		return Condition{Unknown, "its holder is not connected to the servers"}
	case h.Health == healthStarting:
		return Condition{Unknown, "its holder has not finished attaching it"}
	case h.Health != healthGood:
		return Condition{Unknown, "its holder is too old to report failures"}
	}
	return Condition{State: Attached}
}

// Failure returns Err, or else the first error that a user of the disk has seen.
func (d *Disk) Failure() error {
	if err := d.Err(); err != nil {
		return err
	}
	if err := d.ioError.Load(); err != nil {
		return *err
	}
	return nil
}

// ReportHealth records why the volume has failed, or with "" that it works. It
// sends nothing if the record, as AwaitGrowth last saw it, says so already.
func (d *Disk) ReportHealth(ctx context.Context, failure string) error {
	health := healthGood
	if failure != "" {
		health = healthFailed
	}
	if recorded := d.recordedHealth.Load(); recorded != nil && *recorded == health {
		return nil
	}
	d.recordedHealth.Store(&health)
	err := d.report(ctx, meta.VolumeReport{Health: &health, Failure: &failure})
	if err != nil {
		d.recordedHealth.Store(nil)
	}
	return err
}

// Combine returns the condition given what the holder's own host has found.
func (h Holding) Combine(local Condition) Condition {
	// The servers alone know of a lost session, and the record of past I/O errors.
	if local.State == Attached && (h.State == Failed || h.Session == 0) {
		return h.Condition
	}
	return local
}
