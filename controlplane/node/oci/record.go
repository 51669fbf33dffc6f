package oci

import (
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// record is what the disk knows of a sandbox: sandboxes/ID/record.json.
type record struct {
	ID    string
	Phase node.Phase // Starting until everything is there
	Slot  int        // see slots.go; -1: none
	PID   int
	Born  string // start time of PID in the kernel's clock: numbers are used again
	// Gofer is the file server of a gVisor sandbox, whose kernel is PID; otherwise 0.
	Gofer   int      `json:",omitempty"`
	VM      *machine `json:",omitempty"`
	Weaker  []string
	Started time.Time
	// Spare is the ID under which a pool has started the sandbox. Its cgroup keeps that name.
	Spare string `json:",omitempty"`

	Image node.Image  `json:",omitzero"`
	Upper upperHandle `json:",omitzero"`
}

// container is the sandbox's name for runc and in the cgroups.
func (rec record) container() string { return cmp.Or(rec.Spare, rec.ID) }

func (r *Runtime) containerOf(id string) string {
	rec, _ := r.read(id) // a sandbox without a record has not come from a pool
	return cmp.Or(rec.Spare, id)
}

func (r *Runtime) path(id string) string { return filepath.Join(r.cfg.Dir, "sandboxes", id) }
func (r *Runtime) runcRoot() string      { return filepath.Join(r.cfg.Dir, "runc") }

func (r *Runtime) ids() ([]string, error) {
	entries, err := os.ReadDir(r.path(""))
	if err != nil {
		return nil, errs.E("sandbox.list", errs.IO, "", err)
	}
	ids := make([]string, len(entries))
	for i, e := range entries {
		ids[i] = e.Name()
	}
	return ids, nil
}

// read returns a sandbox's record, or an error that is fs.ErrNotExist.
func (r *Runtime) read(id string) (record, error) {
	rec := record{Slot: -1}
	path := filepath.Join(r.path(id), "record.json")
	text, err := os.ReadFile(path)
	if err != nil {
		return rec, errs.E("sandbox.record", errs.IO, "", err)
	}
	if err := json.Unmarshal(text, &rec); err != nil {
		return rec, errs.E("sandbox.record", errs.Corrupt, path, err)
	}
	return rec, nil
}

// write replaces the record at once. It need not survive a power cut: nor does
// the sandbox, unless that is a virtual machine.
func (r *Runtime) write(rec record) error {
	text, err := json.Marshal(rec)
	if err != nil {
		return errs.E("sandbox.record", errs.Invalid, "", err)
	}
	path := filepath.Join(r.path(rec.ID), "record.json")
	if rec.VM != nil {
		return atomicfile.Write(path, text)
	}
	if err := os.WriteFile(path+".next", text, 0o600); err != nil {
		return errs.E("sandbox.record", errs.IO, "", err)
	}
	if err := os.Rename(path+".next", path); err != nil {
		return errs.E("sandbox.record", errs.IO, "", err)
	}
	return nil
}

// state says what became of a recorded sandbox.
func (r *Runtime) state(rec record) node.State {
	s := node.State{ID: rec.ID, Phase: rec.Phase, PID: rec.PID, Isolation: node.IsolationContainer, Weaker: rec.Weaker, Started: rec.Started}
	if rec.Gofer != 0 {
		s.PID, s.Isolation = rec.Gofer, node.IsolationGVisor
	}
	if rec.VM != nil {
		s.Isolation = node.IsolationVM
	}
	if rec.hibernated() {
		s.PID = 0
	} else if s.Phase == node.Running && born(rec.PID) != rec.Born {
		s.Phase, s.PID, s.Reason = node.Failed, 0, "its init process exited"
		if killed := oomKills(rec.container()); killed > 0 {
			s.Reason += "; processes were killed for lack of memory: " + strconv.Itoa(killed)
		}
	}
	return s
}

// born returns when a process started, in the kernel's clock, or "" when it is
// gone or only waits to be buried.
func born(pid int) string {
	stat, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return ""
	}
	// The name in parentheses may hold anything; fields are counted after it.
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	if len(fields) < 20 || fields[0] == "Z" || fields[0] == "X" {
		return ""
	}
	return fields[19]
}
