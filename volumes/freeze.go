package volumes

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	freezeWait  = 15 * time.Second // for a holder to write back and freeze
	freezeLimit = 10 * time.Second // after which it thaws unasked
)

// Holder.FreezeRequest is a step and the caller's random id. The holder copies it to
// Holder.FreezeReply when it has done that step.
const (
	stepFreeze = "freeze "
	stepThaw   = "thaw "
	// replyOver and an id say that the holder could not freeze, or has thawed unasked.
	replyOver = "over "
)

func freezeID(step string) string {
	_, id, _ := strings.Cut(step, " ")
	return id
}

func (v *Volume) errChanged() error {
	return errs.E("", errs.Again, "volume "+v.Name+" was attached, resized or replaced meanwhile", nil).WithHint("try again")
}

// reread returns the present record of the same volume.
func (c *Catalog) reread(ctx context.Context, v *Volume) (*Volume, error) {
	now, err := c.Get(ctx, v.Ref)
	if err == nil && now.UID != v.UID {
		err = v.errChanged()
	}
	return now, err
}

// capture calls pin, with the volume's filesystem frozen if its holder can do that. After
// an error the caller must undo what pin did.
func (c *Catalog) capture(ctx context.Context, v *Volume, pin func(snapshotNote) error) (snapshotNote, error) {
	note := snapshotNote{v.Spec.Size, v.Status.FilesystemSize, TakenDetached}
	if err := v.checkSettled(); err != nil {
		return note, err
	}
	f := &freeze{catalog: c, volume: v, id: rand.Text()}
	if h := v.Status.Holder; h != nil {
		note.Consistency = TakenLive
		if h.FreezeReply != "" && h.Health != healthFailed {
			defer f.withdraw(ctx)
			if f.begin(ctx) {
				note.Consistency = TakenFrozen
			}
		}
	}
	err := pin(note)
	if note.Consistency == TakenFrozen && !f.end(ctx) && err == nil {
		err = errs.E("", errs.Again, "volume "+v.Name+" did not stay frozen long enough", ctx.Err()).WithHint("try again")
	}
	if err != nil {
		return note, err
	}
	now, err := c.reread(ctx, v)
	if err != nil {
		return note, err
	}
	if now.Spec.Size != note.Size || now.Status.FilesystemSize != note.FilesystemSize || v.Status.Holder == nil && now.Status.Holder != nil {
		return note, v.errChanged()
	}
	return note, now.checkSettled()
}

// freeze is the caller's side of one freeze.
type freeze struct {
	catalog *Catalog
	volume  *Volume
	id      string
}

// await returns the holder as last seen once done is true or freezeWait has passed, or nil if it has left.
func (f *freeze) await(ctx context.Context, done func(*Holder) bool) (last *Holder) {
	ctx, cancel := context.WithTimeout(ctx, freezeWait)
	defer cancel()
	_, _ = f.catalog.Await(ctx, f.volume.Ref, func(v *Volume) bool { // the caller judges by last
		last = v.Status.Holder
		if !v.heldBy(f.volume.Status.Holder.Token) {
			last = nil
		}
		return last == nil || done(last)
	})
	return last
}

// begin waits for its turn, and reports whether the holder has frozen.
func (f *freeze) begin(ctx context.Context) bool {
	for {
		h := f.await(ctx, func(h *Holder) bool {
			return h.FreezeRequest == "" || h.FreezeReply == replyOver+freezeID(h.FreezeRequest)
		})
		if h == nil {
			return false
		}
		if err := f.replace(ctx, freezeID(h.FreezeRequest), stepFreeze+f.id); !errors.Is(err, errOtherFreeze) {
			return err == nil && f.confirmed(ctx, stepFreeze)
		}
	}
}

// end reports whether the filesystem has stayed frozen until now.
func (f *freeze) end(ctx context.Context) bool {
	return f.replace(ctx, f.id, stepThaw+f.id) == nil && f.confirmed(ctx, stepThaw)
}

func (f *freeze) confirmed(ctx context.Context, step string) bool {
	h := f.await(ctx, func(h *Holder) bool {
		return h.FreezeReply == step+f.id || h.FreezeReply == replyOver+f.id || h.FreezeRequest != step+f.id
	})
	return h != nil && h.FreezeReply == step+f.id
}

func (f *freeze) withdraw(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = f.replace(ctx, f.id, "") // the holder thaws anyway, and the next caller replaces the request
}

var errOtherFreeze = errors.New("the volume has another holder, or another request to freeze")

// replace stores a request in place of that with the given id.
func (f *freeze) replace(ctx context.Context, id, request string) error {
	_, err := f.catalog.modify(ctx, f.volume.Ref, func(v *Volume) error {
		if !v.heldBy(f.volume.Status.Holder.Token) || freezeID(v.Status.Holder.FreezeRequest) != id {
			return errOtherFreeze
		}
		v.Status.Holder.FreezeRequest = request
		return nil
	})
	return err
}

// Freezer calls during while the filesystem on a disk is frozen.
type Freezer func(during func() error) error

// OfferFreezes tells callers of Snapshot and Fork that this holder calls ServeFreeze. It
// refuses a request that an earlier daemon or a failed call has left.
func (d *Disk) OfferFreezes(ctx context.Context) error {
	h, err := d.awaitHolder(ctx, func(*Holder) bool { return true })
	if err != nil {
		return err
	}
	return d.report(ctx, meta.VolumeReport{FreezeReply: new(replyOver + freezeID(h.FreezeRequest))})
}

// ServeFreeze waits for one request and carries it out. After an error, call OfferFreezes.
func (d *Disk) ServeFreeze(ctx context.Context, frozen Freezer) error {
	h, err := d.awaitHolder(ctx, func(h *Holder) bool {
		return h.FreezeReply == "" || strings.HasPrefix(h.FreezeRequest, stepFreeze) && freezeID(h.FreezeRequest) != freezeID(h.FreezeReply)
	})
	if err != nil {
		return err
	}
	if h.FreezeReply == "" { // an older program has dropped the field
		time.Sleep(time.Second)
		return d.OfferFreezes(ctx)
	}
	err = frozen(func() error {
		limited, cancel := context.WithTimeout(ctx, freezeLimit)
		defer cancel()
		if err := d.data.Settle(limited); err != nil {
			return err
		}
		if err := d.Err(); err != nil {
			return err
		}
		if err := d.report(limited, meta.VolumeReport{FreezeReply: &h.FreezeRequest}); err != nil {
			return err
		}
		_, err := d.awaitHolder(limited, func(now *Holder) bool { return now.FreezeRequest != h.FreezeRequest })
		return err
	})
	if err != nil {
		return err
	}
	return d.report(ctx, meta.VolumeReport{FreezeReply: new(stepThaw + freezeID(h.FreezeRequest))})
}

func (d *Disk) awaitHolder(ctx context.Context, done func(*Holder) bool) (*Holder, error) {
	token := d.opened.Status.Holder.Token
	v, err := d.catalog.Await(ctx, d.opened.Ref, func(v *Volume) bool { return !v.heldBy(token) || done(v.Status.Holder) })
	if err != nil {
		return nil, err
	}
	if !v.heldBy(token) {
		return nil, errFenced(v.Ref)
	}
	return v.Status.Holder, nil
}
