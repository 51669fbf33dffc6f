package oci

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/internal/errs"
)

// memoryHeader is the first line of saved memory, before QEMU's migration stream. The
// guest has cached its disks, so they must be unchanged when it continues.
type memoryHeader struct {
	Hardware    qemu.Hardware
	Image       string   // the file's name, which is its digest
	Superblocks []uint32 // of the volumes
}

func (m *machine) header() (memoryHeader, error) {
	h := memoryHeader{Hardware: m.Hardware, Image: filepath.Base(m.ImageFile)}
	for _, d := range m.Devices {
		sum, err := d.superblockSum()
		if err != nil {
			return h, err
		}
		h.Superblocks = append(h.Superblocks, sum)
	}
	return h, nil
}

// saveMemory writes the memory of a paused guest.
func (r *Runtime) saveMemory(ctx context.Context, rec *record, w io.Writer) error {
	header, err := rec.VM.header()
	if err := cmp.Or(err, json.NewEncoder(w).Encode(header)); err != nil {
		return err
	}
	limit := 2 * int64(rec.VM.Hardware.MemoryMiB) << 20 // QEMU is not trusted either
	return r.monitor(ctx, rec.ID, func(m *qemu.Monitor) error { return m.Save(w, limit) })
}

// loadMemory starts a machine that is paused where saveMemory left it.
func (l *launch) loadMemory(ctx context.Context, rec *record, memory io.Reader) error {
	refuse := func(why string, err error) error {
		return errs.E("", errs.Invalid, "its saved memory is kept, but cannot be loaded: "+why, err)
	}
	var saved memoryHeader
	in := bufio.NewReaderSize(memory, 1<<20)
	line, err := in.ReadSlice('\n')
	switch err = cmp.Or(err, json.Unmarshal(line, &saved)); {
	case err != nil:
		return errs.E("", errs.IO, "read its saved memory", err)
	case saved.Hardware.Emulated != l.r.cfg.VM.Emulated:
		return refuse("it was saved with the other --vm-accelerator", nil)
	case saved.Image != filepath.Base(rec.VM.ImageFile):
		return refuse("it needs the image with digest "+strings.TrimSuffix(saved.Image, ".erofs"), nil)
	case !slices.Equal(saved.Hardware.ReadOnly, rec.VM.Hardware.ReadOnly):
		return refuse("it was saved with other volumes", nil)
	}
	rec.VM.Hardware, rec.VM.Frozen, rec.VM.Paused = saved.Hardware, true, true
	if err := l.startQEMU(ctx, rec, true); err != nil {
		return err
	}
	if now, err := rec.VM.header(); err != nil {
		return err
	} else if !slices.Equal(now.Superblocks, saved.Superblocks) {
		return refuse("one of its volumes has changed since; delete the sandbox and create it again", nil)
	}
	if err = l.r.monitor(ctx, rec.ID, func(m *qemu.Monitor) error { return m.Load(in) }); err != nil && ctx.Err() == nil {
		awaitExit(rec)
		if _, unread := io.Copy(io.Discard, in); unread == nil { // otherwise the store is at fault
			return refuse(l.output(), err)
		}
	}
	return err
}

// Hibernate implements node.Machines.
func (r *Runtime) Hibernate(ctx context.Context, id string) (saved bool, err error) {
	err = r.withVM(ctx, id, func(rec *record) error {
		if !rec.VM.Saved {
			if r.cfg.Memories == nil || !rec.canHibernate() {
				return nil
			}
			if err := r.storeMemory(ctx, rec); err != nil {
				return err
			}
		}
		saved = true
		return r.vacate(ctx, id, slotOf(r.path(id)))
	})
	return saved, err
}

func (r *Runtime) storeMemory(ctx context.Context, rec *record) error {
	rec.VM.WasAwake, rec.VM.Stored = !rec.VM.Frozen, true
	if err := cmp.Or(r.write(*rec), r.pause(ctx, rec, true)); err != nil {
		return err
	}
	if _, err := r.cfg.Memories.Write(ctx, rec.ID, func(w io.Writer) error { return r.saveMemory(ctx, rec, w) }); err != nil {
		return errors.Join(err, r.afterSave(rec, rec.VM.WasAwake))
	}
	rec.VM.Saved, rec.PID, rec.Born, rec.Slot = true, 0, "", -1
	return r.write(*rec)
}

// afterSave lets the processors run, without which QEMU refuses to save again.
func (r *Runtime) afterSave(rec *record, wasAwake bool) error {
	if wasAwake {
		return r.unpause(rec)
	}
	ctx, cancel := context.WithTimeout(context.Background(), guestTimeout)
	defer cancel()
	return r.monitor(ctx, rec.ID, func(m *qemu.Monitor) error { return cmp.Or(m.Continue(), m.Pause()) })
}

// Hibernation implements node.Machines.
func (r *Runtime) Hibernation(id string) *node.Hibernation {
	if rec, err := r.read(id); err == nil && rec.hibernated() {
		return &node.Hibernation{Spec: rec.VM.Spec, WasAwake: rec.VM.WasAwake}
	}
	return nil
}

func (rec *record) hibernated() bool { return rec.VM != nil && rec.VM.Saved }

func (rec *record) canHibernate() bool {
	return rec.VM != nil && rec.alive() && strings.HasPrefix(rec.VM.Spec.Holder, "sandbox:")
}

// UnsavedMachines names the sandboxes in a runtime's directory whose memory Hibernate would save.
func UnsavedMachines(dir string) (names []string) {
	r := &Runtime{cfg: Config{Dir: dir}}
	ids, _ := r.ids() // without the directory there are none
	for _, id := range ids {
		if rec, err := r.read(id); err == nil && rec.Phase == node.Running && rec.canHibernate() {
			names = append(names, rec.VM.Spec.Name)
		}
	}
	return names
}

// Revive implements node.Machines.
func (r *Runtime) Revive(ctx context.Context, id string, volumes []node.VolumeMount) error {
	return r.withVM(ctx, id, func(rec *record) error {
		if !rec.VM.Saved {
			return nil
		}
		rec.VM.Spec.Volumes = outerFirst(volumes)
		if err := r.revive(ctx, rec); err != nil {
			return errors.Join(err, r.vacate(context.WithoutCancel(ctx), id, rec.Slot))
		}
		if r.cfg.Memories.Delete(ctx, id) != nil {
			return nil // it goes with the sandbox, or with the next hibernation
		}
		rec.VM.Stored = false
		return r.write(*rec)
	})
}

func (r *Runtime) revive(ctx context.Context, rec *record) error {
	if r.cfg.VM == nil {
		return errs.E("", errs.Unsupported, "its saved memory is kept, but needs a host with --sandbox-runtime vm", nil)
	}
	l := &launch{r: r, spec: rec.VM.Spec}
	defer func() { l.log.Close() }()
	if rules, known := r.rules.Load(rec.ID); known {
		l.spec.Egress = rules.(*node.Egress)
	} else if rec.VM.HasEgress {
		return errs.E("", errs.Unavailable, "its network rules are not in force yet; try again", nil)
	}
	var err error
	if rec.Slot, err = claimSlot(r.path(rec.ID)); err != nil {
		return err
	}
	l.slot = rec.Slot
	if err := r.cfg.Memories.Read(ctx, rec.ID, func(memory io.Reader) error { return l.loadMemory(ctx, rec, memory) }); err != nil {
		return err
	}
	rec.VM.Saved = false // durably before it runs, so that it never continues twice from one state
	return r.write(*rec)
}
