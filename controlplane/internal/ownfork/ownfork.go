// Package ownfork describes the forks of drives, and the overlay, that belong to one sandbox or job task.
//
// The owner stores a Set before any fork exists, and each name has a random part. So whatever a
// crash interrupts, the owner can find its forks by name. A fork's record names its owner, so the owner never
// takes a later drive of that name for its own.
package ownfork

import (
	"cmp"
	"errors"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/internal/manifest"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
)

// The labels that ask for forks. The variables AGENTDRIVE_FORK and AGENTDRIVE_FORK_KEEP mean the same.
const (
	forkLabel = "agentdrive-fork"
	keepLabel = "agentdrive-fork-keep"
)

const (
	maxMounts    = 16
	suffixLength = 8
)

// ForkMount is a mount of a fork. Mounts with the same source share a fork.
type ForkMount struct {
	Name      string `json:"name" doc:"Name of the fork"`
	From      string `json:"from" doc:"DRIVE or DRIVE@SNAPSHOT"`
	DrivePath string `json:"drivePath"`
	MountPath string `json:"mountPath"`
}

// Set has the forks of one owner.
type Set struct {
	Mounts []ForkMount   `json:"mounts,omitempty"`
	Keep   time.Duration `json:"keep,omitempty"` // after the owner's end

	Overlay Overlay `json:"overlay,omitzero"`
}

// Parse reads what a new workload asks for, and names the forks after the owner.
func Parse(owner string, labels map[string]string, env []node.Env) (s Set, err error) {
	if s.Mounts, err = parseMounts(labels, env); err != nil {
		return s, err
	}
	names := map[string]string{}
	for i, m := range s.Mounts {
		names[m.From] = cmp.Or(names[m.From], newName(m.From, owner))
		s.Mounts[i].Name = names[m.From]
	}
	if s.Overlay, err = s.Overlay.updated(labels, env, true); err != nil {
		return s, err
	}
	s.Overlay = s.Overlay.ForCopy(owner)
	for _, m := range s.Mounts {
		if s.Overlay.Exists() && isWithin(s.Overlay.MountPath, m.MountPath) {
			return s, errs.Invalidf("the fork at %s would hide the overlay at %s; mount the fork elsewhere", m.MountPath, s.Overlay.MountPath)
		}
	}
	return s.withKeep(labels, env)
}

// ImageDefaults returns the variables of an image that apply to a workload: those that none of its labels replaces.
func ImageDefaults(image []node.Env, labels map[string]string) (env []node.Env) {
	for _, label := range append([]string{forkLabel, keepLabel}, overlayLabels...) {
		if _, replaced := labels[label]; !replaced {
			value, _ := setting(label, nil, image) // nothing can contradict it
			env = append(env, node.Env{Name: variable(label), Value: value})
		}
	}
	return env
}

// Updated returns s after a change of the owner's labels or variables. Only what happens at its end can change, and what is left out stays.
func (s Set) Updated(labels map[string]string, env []node.Env) (Set, error) {
	mounts, err := parseMounts(labels, env)
	if err != nil {
		return s, err
	}
	same := func(asked, has ForkMount) bool {
		asked.Name = has.Name
		return asked == has
	}
	if len(mounts) > 0 && !slices.EqualFunc(mounts, s.Mounts, same) {
		return s, errs.Invalidf("%s can only be set when a sandbox is created; create another sandbox, or fork the drive and mount the fork", forkLabel)
	}
	if s.Overlay, err = s.Overlay.updated(labels, env, false); err != nil {
		return s, err
	}
	return s.withKeep(labels, env)
}

func (s Set) withKeep(labels map[string]string, env []node.Env) (Set, error) {
	text, err := setting(keepLabel, labels, env)
	switch {
	case err != nil || text == "":
		return s, err
	case len(s.Mounts) == 0:
		return s, errs.Invalidf("%s needs %s, such as project=/work", keepLabel, forkLabel)
	case text == "0":
		s.Keep = 0
		return s, nil
	}
	if s.Keep, err = units.ParseDuration(text); err != nil {
		return s, errs.Invalidf("%s: %v", keepLabel, err)
	}
	return s, nil
}

// Drives lists the mounts.
func (s Set) Drives() (drives []manifest.Drive) {
	for _, m := range s.Mounts {
		drives = append(drives, manifest.Drive{Name: m.Name, DrivePath: m.DrivePath, MountPath: m.MountPath})
	}
	return drives
}

// IsSetting reports whether a label or variable is one that this package reads.
func IsSetting(name string) bool {
	return IsForkSetting(name) || slices.ContainsFunc(overlayLabels, func(label string) bool { return name == label || name == variable(label) })
}

// IsForkSetting is IsSetting without those of an overlay.
func IsForkSetting(name string) bool {
	return slices.Contains([]string{forkLabel, keepLabel, variable(forkLabel), variable(keepLabel)}, name)
}

func variable(label string) string { return strings.ToUpper(strings.ReplaceAll(label, "-", "_")) }

// setting returns the value of a label or of its variable. The labels that can change override their variables, because only a label can change without a restart.
func setting(label string, labels map[string]string, env []node.Env) (value string, _ error) {
	for _, e := range env {
		if e.Name == variable(label) {
			value = e.Value
		}
	}
	if (label == forkLabel || label == node.OverlayLabel) && value != "" && labels[label] != "" && value != labels[label] {
		return "", errs.Invalidf("the label %s and the variable %s differ; remove one of them", label, variable(label))
	}
	return cmp.Or(labels[label], value), nil
}

func parseMounts(labels map[string]string, env []node.Env) (mounts []ForkMount, _ error) {
	text, err := setting(forkLabel, labels, env)
	if err != nil || text == "" {
		return nil, err
	}
	for entry := range strings.SplitSeq(text, ",") {
		m, err := parseMount(strings.TrimSpace(entry))
		switch {
		case err != nil:
			return nil, errs.Invalidf("%s has %.80q: %v", forkLabel, entry, err)
		case slices.ContainsFunc(mounts, func(other ForkMount) bool { return other.MountPath == m.MountPath }):
			return nil, errs.Invalidf("%s has two mounts at %s", forkLabel, m.MountPath)
		case len(mounts) == maxMounts:
			return nil, errs.Invalidf("%s has more than %d mounts", forkLabel, maxMounts)
		}
		mounts = append(mounts, m)
	}
	return mounts, nil
}

var errMountForm = errors.New("write DRIVE[@SNAPSHOT][/PATH]=/DIR, such as project=/work, with commas between several")

func parseMount(entry string) (ForkMount, error) {
	source, dir, _ := strings.Cut(entry, "=")
	from, subtree, _ := strings.Cut(source, "/")
	m := ForkMount{From: from, DrivePath: path.Clean("/" + subtree), MountPath: path.Clean(dir)}
	if !path.IsAbs(dir) || m.MountPath == "/" || strings.Contains(dir, "=") {
		return m, errMountForm
	}
	drive, snapshot, atSnapshot := meta.SplitSnapshot(from)
	if err := meta.CheckDriveName(drive); err != nil || !atSnapshot {
		return m, err
	}
	return m, meta.CheckSnapshotName(snapshot)
}

// newName returns DRIVE-OWNER-RANDOM, shortened to a name that the API accepts.
func newName(from, owner string) string {
	drive, _, _ := meta.SplitSnapshot(from)
	stem := drive + "-" + owner
	stem = stem[:min(len(stem), meta.MaxDriveName-suffixLength-1)]
	words := strings.FieldsFunc(stem, func(r rune) bool { return r == '-' })
	return strings.Join(append(words, kernel.NewUID()[:suffixLength]), "-")
}

// Shorten cuts the middle out of a drive's name if it is a fork of s, to leave room for so many more bytes.
func (s Set) Shorten(name string, room int) string {
	stem := meta.MaxDriveName - room - suffixLength - 1
	if len(name)+room <= meta.MaxDriveName || stem < 1 || !slices.ContainsFunc(s.Mounts, func(m ForkMount) bool { return m.Name == name }) {
		return name
	}
	return strings.TrimSuffix(name[:stem], "-") + name[len(name)-suffixLength-1:]
}

// SnapshotTag names the snapshots of drives and volumes that belong to a snapshot of a sandbox. id is a kernel.NewUID.
func SnapshotTag(id string) string { return "sandbox-" + id }

var snapshotTagForm = lazyregexp.New(`^sandbox-[a-z2-7]{16}$`)

// IsSnapshotTag reports whether name is a SnapshotTag. A fork does not end while it has such a snapshot.
func IsSnapshotTag(name string) bool { return snapshotTagForm().MatchString(name) }
