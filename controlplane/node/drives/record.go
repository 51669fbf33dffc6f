package drives

import (
	"encoding/json"
	"fmt"
	"slices"
	"sort"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// recordVersion is the version of the file. 1 had ReadOnly in the place of Mode.
const recordVersion = 2

// record is the file of a sandbox.
type record struct {
	Version int      `json:"version"`
	Sandbox identity `json:"sandbox"`
	Mounts  []wanted `json:"mounts"` // by path
}

// wanted is a drive that should be mounted.
type wanted struct {
	node.DriveMount
	// Blocked: it could not be mounted again, and its path answers with errors.
	Blocked  bool `json:",omitempty"`
	ReadOnly bool `json:",omitempty"` // of version 1
}

// identity is what permissions are about.
type identity struct {
	ID        string            `json:"id"`
	Workspace string            `json:"workspace"`
	Name      string            `json:"name"`
	Labels    map[string]string `json:"labels"`
}

func (i identity) spec() node.Spec {
	return node.Spec{ID: i.ID, Workspace: i.Workspace, Name: i.Name, Labels: i.Labels}
}

// at returns what should be mounted at a path, or nil.
func (r record) at(path string) *wanted {
	for i := range r.Mounts {
		if r.Mounts[i].MountPath == path {
			return &r.Mounts[i]
		}
	}
	return nil
}

// with adds a mount; it takes the place of one at the same path.
func (r record) with(m wanted) record {
	r = r.without(m.MountPath)
	r.Mounts = append(r.Mounts, m)
	sort.Slice(r.Mounts, func(i, j int) bool { return r.Mounts[i].MountPath < r.Mounts[j].MountPath })
	return r
}

func (r record) without(path string) record {
	r.Mounts = slices.DeleteFunc(slices.Clone(r.Mounts), func(m wanted) bool { return m.MountPath == path })
	return r
}

// inside lists what should be mounted below a path, outer ones first.
func (r record) inside(path string) []wanted {
	var list []wanted
	for _, m := range r.Mounts {
		if m.MountPath != path && within(m.MountPath, path) {
			list = append(list, m)
		}
	}
	return list
}

// around returns what should be mounted above a path, the innermost; or nil.
func (r record) around(path string) (m *wanted) {
	for i := range r.Mounts { // an outer one comes before those inside
		if o := &r.Mounts[i]; o.MountPath != path && within(path, o.MountPath) {
			m = o
		}
	}
	return m
}

func same(a, b node.DriveMount) bool {
	id := func(p *uint32) uint32 {
		if p == nil {
			return 0
		}
		return *p
	}
	return a.Drive == b.Drive && a.DrivePath == b.DrivePath && a.Mode == b.Mode && a.ACL == b.ACL && a.Inotify == b.Inotify &&
		a.NoInotify == b.NoInotify && id(a.UID) == id(b.UID) && id(a.GID) == id(b.GID)
}

func (r record) store(s store) error {
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return errs.E("drives.record", errs.Other, r.Sandbox.ID, err)
	}
	return s.put(r.Sandbox.ID, append(b, '\n'))
}

func (r *record) upgrade() {
	r.Version = recordVersion
	for i := range r.Mounts {
		if m := &r.Mounts[i]; m.ReadOnly {
			m.Mode, m.ReadOnly = meta.ReadOnly, false
		}
	}
}

func loadAll(s store) (all []record, err error) {
	err = s.each(func(id, where string, text []byte) error {
		var r record
		if err := json.Unmarshal(text, &r); err != nil || r.Sandbox.ID != id {
			return errs.E("drives.record", errs.Corrupt, where, err).
				WithHint("remove the file; the drives of that sandbox must be mounted again")
		}
		if r.Version > recordVersion {
			return errs.E("drives.record", errs.Version, fmt.Sprintf("%s has version %d", where, r.Version), nil).
				WithHint("upgrade this program to the version that wrote it")
		}
		r.upgrade()
		all = append(all, r)
		return nil
	})
	return all, err
}
