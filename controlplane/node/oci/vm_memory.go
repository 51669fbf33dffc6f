package oci

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/internal/errs"
)

// memoryHeader is the first line of saved memory, before QEMU's migration stream. The
// guest has cached its disks, so they must be unchanged when it continues.
type memoryHeader struct {
	Hardware    qemu.Hardware
	Processor   qemu.Processor `json:",omitzero"` // earlier releases saved none
	Image       string         // the file's name, which is its digest
	Superblocks []uint32       // of the volumes
	Sandboxes   []string       `json:",omitempty"` // that have run with this memory, the latest last
}

// maxAncestors bounds a machine's record. The first is always kept, since it started the oldest processes.
const maxAncestors = 256

func (m *machine) header() (memoryHeader, error) {
	h := memoryHeader{Hardware: m.Hardware, Image: filepath.Base(m.ImageFile), Sandboxes: append(slices.Clone(m.Ancestors), m.Spec.ID)}
	if len(h.Sandboxes) > maxAncestors {
		h.Sandboxes = slices.Delete(h.Sandboxes, 1, 2)
	}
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
	if err != nil {
		return err
	}
	return r.monitor(ctx, rec.ID, func(m *qemu.Monitor) (err error) {
		if header.Processor, err = m.Processor(header.Hardware); err != nil {
			return err
		}
		if err := json.NewEncoder(w).Encode(header); err != nil {
			return err
		}
		return m.Save(w, 2*int64(header.Hardware.MemoryMiB)<<20) // QEMU is not trusted either
	})
}

// ErrOtherHost is wrapped by the refusal of saved memory that another host may be able to load.
var ErrOtherHost = errors.New("use a host that has that, or delete the sandbox")

func errUnloadable(why string, err error) error {
	return errs.E("", errs.Invalid, "its saved memory is kept, but cannot be loaded: "+why, err)
}

// loadMemory starts a machine that is paused where saveMemory left it.
func (l *launch) loadMemory(ctx context.Context, rec *record, memory io.Reader) error {
	var saved memoryHeader
	in := bufio.NewReaderSize(memory, 1<<20)
	line, err := in.ReadSlice('\n')
	if err == nil {
		err = json.Unmarshal(line, &saved)
	}
	switch {
	case err != nil:
		return errs.E("", errs.IO, "read its saved memory", err)
	case saved.Hardware.Emulated != l.r.cfg.VM.Emulated:
		return errUnloadable("it was saved with the other --vm-accelerator", nil)
	case saved.Image != filepath.Base(rec.VM.ImageFile):
		return errUnloadable("it needs the image with digest "+strings.TrimSuffix(saved.Image, ".erofs"), ErrOtherHost)
	case !slices.Equal(saved.Hardware.ReadOnly, rec.VM.Hardware.ReadOnly):
		return errUnloadable("it was saved with other volumes", nil)
	}
	rec.VM.Hardware, rec.VM.Frozen, rec.VM.Paused = saved.Hardware, true, true
	rec.VM.Ancestors = slices.DeleteFunc(saved.Sandboxes, func(id string) bool { return id == rec.ID })
	if err := l.startQEMU(ctx, rec, true); err != nil {
		return err
	}
	if now, err := rec.VM.header(); err != nil {
		return err
	} else if !slices.Equal(now.Superblocks, saved.Superblocks) {
		return errUnloadable("one of its volumes has changed since; delete the sandbox and create it again", nil)
	}
	var missing []string
	err = l.r.monitor(ctx, rec.ID, func(m *qemu.Monitor) error {
		now, err := m.Processor(saved.Hardware)
		if missing = now.Lacks(saved.Processor); err != nil || missing != nil {
			return err
		}
		return m.Load(in)
	})
	if err == nil && missing != nil {
		return errUnloadable("it needs a processor with "+strings.Join(missing, ", "), ErrOtherHost)
	} else if err != nil && ctx.Err() == nil {
		awaitExit(rec)
		if _, unread := io.Copy(io.Discard, in); unread == nil { // otherwise the store is at fault
			return errUnloadable(l.output(), err)
		}
	}
	return err
}

// Hibernate implements node.Machines.
func (r *Runtime) Hibernate(ctx context.Context, id string) (saved bool, err error) {
	err = r.withVM(ctx, id, func(rec *record) error {
		if !rec.hibernated() {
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
	rec.VM.WasAwake, rec.VM.Stored, rec.VM.Revived = !rec.VM.Frozen, true, false
	if err := r.write(*rec); err != nil {
		return err
	}
	if err := r.pause(ctx, rec, true); err != nil {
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
	return r.monitor(ctx, rec.ID, func(m *qemu.Monitor) error {
		if err := m.Continue(); err != nil {
			return err
		}
		return m.Pause()
	})
}

// Hibernation implements node.Machines.
func (r *Runtime) Hibernation(id string) *node.Hibernation {
	if rec, err := r.read(id); err == nil && rec.hibernated() {
		return &node.Hibernation{Spec: rec.VM.Spec, WasAwake: rec.VM.WasAwake}
	}
	return nil
}

func (rec *record) hibernated() bool {
	return rec.VM != nil && (rec.VM.Saved || rec.VM.Revived && !rec.alive())
}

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
		if !rec.hibernated() {
			return nil
		}
		if err := r.vacate(ctx, id, slotOf(r.path(id))); err != nil { // a revived machine may have died
			return err
		}
		rec.VM.Spec.Volumes = outerFirst(volumes)
		if err := r.revive(ctx, rec); err != nil {
			return errors.Join(err, r.vacate(context.WithoutCancel(ctx), id, rec.Slot))
		}
		return nil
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
	if err := r.tryOut(ctx, rec); err != nil {
		awaitExit(rec)
		return errUnloadable("the guest does not continue from it: "+l.output(), err)
	}
	rec.VM.Saved, rec.VM.Revived = false, true
	return r.write(*rec)
}

// tryOut lets a loaded guest answer once. That changes nothing outside it, since its workload,
// drives and volumes are frozen.
func (r *Runtime) tryOut(ctx context.Context, rec *record) error {
	if err := r.monitor(ctx, rec.ID, (*qemu.Monitor).Continue); err != nil {
		return err
	}
	if err := r.tell(ctx, rec.ID, vminit.OpPing, vminit.Request{}); err != nil {
		return err
	}
	return r.monitor(ctx, rec.ID, (*qemu.Monitor).Pause)
}

// failRevival is for a revived guest whose thaw has failed. If it has died, it is hibernated
// again. Otherwise its workload may be running, and must not continue twice from one state.
func (r *Runtime) failRevival(rec *record) error {
	awaitExit(rec)
	if rec.alive() {
		rec.VM.Revived = false
	} else {
		rec.VM.Paused = true
	}
	return r.write(*rec)
}

// forgetMemory deletes the saved memory of a guest that has been thawed.
func (r *Runtime) forgetMemory(ctx context.Context, rec *record) error {
	if r.cfg.Memories == nil || r.cfg.Memories.Delete(ctx, rec.ID) != nil {
		return nil // it goes with the sandbox, or with the next hibernation
	}
	rec.VM.Stored = false
	return r.write(*rec)
}
