package replica

import (
	"context"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// Vacate lets the next replica of any site lead. It is for a restored cluster, whose record names the original's leader.
func Vacate(ctx context.Context, records kernel.Records) error {
	return (&Election{Records: records}).leaveTo(ctx, Member{})
}

// HandOver ends the leader's term in favour of a running replica, which may be of another site.
// It returns when that replica has been elected.
func HandOver(ctx context.Context, records kernel.Records, id, site string) error {
	e := &Election{Records: records}
	for {
		l, err := e.read(ctx)
		switch isNamed := l.ID == id && l.Site == site; {
		case err != nil || isNamed && !l.Resigned:
			return err
		case !isNamed:
			err = e.leaveTo(ctx, Member{ID: id, Site: site})
		}
		if err != nil && !errs.Is(err, errs.Again) { // errs.Again: the leader has just renewed its term
			return err
		}
		if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
			return errs.E("replica.handover", errs.Timeout, "the control plane has not been elected", err)
		}
	}
}

// leaveTo ends the current term, if there is one, as if successor had led and resigned.
func (e *Election) leaveTo(ctx context.Context, successor Member) error {
	l, err := e.read(ctx)
	if err != nil || l.Term == 0 {
		return err
	}
	l.Member, l.Resigned = successor, true
	return e.write(ctx, l)
}
