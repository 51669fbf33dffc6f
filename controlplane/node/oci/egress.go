package oci

import (
	"context"
	"fmt"
	"os"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// SetEgress implements node.EgressSetter.
func (r *Runtime) SetEgress(id string, rules *node.Egress) error {
	rec, err := r.read(id)
	if err != nil {
		return err
	}
	if rec.VM == nil {
		return r.replaceEgress(rec, rules)
	}
	return r.withVM(context.Background(), id, func(rec *record) (err error) {
		r.rules.Store(id, rules)
		if rec.VM.HasEgress != (rules != nil) {
			rec.VM.HasEgress = rules != nil
			err = r.write(*rec)
		}
		if err != nil || rec.hibernated() {
			return err
		}
		return r.replaceEgress(*rec, rules)
	})
}

func (r *Runtime) replaceEgress(rec record, rules *node.Egress) error {
	id := rec.ID
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", rec.PID))
	if err != nil {
		return errs.E("sandbox.egress", errs.Unavailable, id+" has ended", err)
	}
	defer ns.Close()
	if born(rec.PID) != rec.Born {
		return errs.E("sandbox.egress", errs.Unavailable, id+" has ended", nil)
	}
	return r.setEgress(id, rec.Slot, ns, rules)
}

func (r *Runtime) setEgress(id string, slot int, ns *os.File, rules *node.Egress) error {
	if r.cfg.Network == nil || r.cfg.Egress == nil {
		if rules == nil {
			return nil
		}
		return errs.E("sandbox.egress", errs.Unsupported, "this host has no sandbox network, so it cannot apply network rules; remove spec.network", nil)
	}
	// The firewall comes first: a sandbox cannot evade its rules by making the rest fail.
	var err error
	if rules != nil && rules.Source.IsValid() && !rules.Filters() {
		err = r.cfg.Network.SetSource(slot, rules.Source)
	} else {
		err = r.cfg.Network.SetClosed(slot, rules.Filters())
	}
	if rules.OnlySource() {
		rules = nil
	}
	if err := r.cfg.Egress.Set(id, ns, rules); err != nil {
		return errs.E("sandbox.egress", errs.Busy, "cannot apply the network rules, which need ports 53, 80 and 443 in the sandbox", err)
	}
	return err
}
