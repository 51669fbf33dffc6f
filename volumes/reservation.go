package volumes

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Reservation keeps a detached volume unchanged for a hibernated workload, whose saved
// memory has cached it. The next holder ends the reservation.
type Reservation struct {
	Holder   string `json:"holder"`   // see Holder.Name
	Workload string `json:"workload"` // its id
}

// ReserveFor reserves a volume for its current holder, if that has the token.
func (c *Catalog) ReserveFor(ctx context.Context, ref Ref, token meta.TokenID, workload string) error {
	return c.modifyIf(ctx, ref, func(v *Volume) bool { return v.heldBy(token) }, func(v *Volume) {
		v.Status.Reserved = Reservation{v.Status.Holder.Name, workload}
	})
}

// EndReservation does nothing unless the volume is reserved for the workload.
func (c *Catalog) EndReservation(ctx context.Context, ref Ref, workload string) error {
	return c.modifyIf(ctx, ref, func(v *Volume) bool { return v.Status.Reserved.Workload == workload }, func(v *Volume) {
		v.Status.Reserved = Reservation{}
	})
}

// modifyIf changes a volume if it exists and meets a condition.
func (c *Catalog) modifyIf(ctx context.Context, ref Ref, condition func(*Volume) bool, change func(*Volume)) error {
	_, err := c.modify(ctx, ref, func(v *Volume) error {
		if !condition(v) {
			return errs.E("", errs.NotExist, "", nil)
		}
		change(v)
		return nil
	})
	return ignoreNotExist(err)
}

func (v *Volume) isReserved() bool { return v.Status.Reserved != Reservation{} }

func (v *Volume) errReserved(otherwise string) error {
	return errs.E("", errs.Busy, "volume "+v.Name+" is reserved for "+v.Status.Reserved.Holder+", which is hibernated and needs it unchanged", nil).
		WithHint("delete that sandbox first, or " + otherwise)
}
