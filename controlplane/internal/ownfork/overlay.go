package ownfork

import (
	"cmp"
	"errors"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
	"agentdrive/volumes"
)

const defaultOverlayMiB = 10 << 10

// Overlay is the overlay that a workload asks for. It is zero if there is none.
type Overlay struct {
	// ForkMount.Name is the fork for the commit at the workload's end.
	ForkMount
	SizeMiB int  `json:"sizeMiB,omitempty"` // 0: the default, or the size of the sandbox's storage
	Warm    bool `json:"warm,omitempty"`
	// AtEnd is CommitAll, CommitUnignored or "".
	AtEnd string        `json:"atEnd,omitempty"`
	Keep  time.Duration `json:"keep,omitempty"` // the lifetime of that fork; 0: until it is deleted
}

// What the commit at a workload's end takes.
const (
	CommitAll       = "all"
	CommitUnignored = "gitignore"
)

// Exists reports whether the workload has an overlay.
func (o Overlay) Exists() bool { return o.MountPath != "" }

// On returns the overlay as a node needs it.
func (o Overlay) On(base node.OverlayBase) *node.Overlay {
	return &node.Overlay{Base: base, MountPath: o.MountPath, SizeMiB: cmp.Or(o.SizeMiB, defaultOverlayMiB), Warm: o.Warm}
}

// ForCopy returns the overlay of a copy of the workload, which commits to a fork of its own.
func (o Overlay) ForCopy(owner string) Overlay {
	if o.Exists() {
		o.Name = newName(o.From, owner)
	}
	return o
}

// Covers reports whether dir is the overlay's mount point, or is below that.
func (o Overlay) Covers(dir string) bool { return o.Exists() && isWithin(dir, o.MountPath) }

func isWithin(dir, top string) bool { return strings.HasPrefix(dir+"/", top+"/") }

// updated returns o with the settings that are given. The owner can change those of the commit later, and no others.
func (o Overlay) updated(labels map[string]string, env []node.Env, isNew bool) (Overlay, error) {
	next := o
	for _, label := range overlayLabels {
		text, err := setting(label, labels, env)
		if err != nil {
			return o, err
		}
		if text = strings.TrimSpace(text); text == "" {
			continue
		}
		if label != node.OverlayLabel && !next.Exists() {
			return o, errs.Invalidf("%s needs %s, such as project=/app", label, node.OverlayLabel)
		}
		if err := next.set(label, text); err != nil {
			return o, errs.Invalidf("%s is %.80q: %v", label, text, err)
		}
	}
	next.Name = o.Name
	if !isNew && (next.ForkMount != o.ForkMount || next.SizeMiB != o.SizeMiB) {
		return o, errs.Invalidf("%s and %s can only be set when a sandbox is created; create another sandbox", node.OverlayLabel, node.OverlaySizeLabel)
	}
	return next, nil
}

// overlayLabels starts with the label that the others need.
var overlayLabels = []string{node.OverlayLabel, node.OverlaySizeLabel, node.OverlayWarmLabel, node.OverlayCommitLabel, node.OverlayKeepLabel}

func (o *Overlay) set(label, text string) (err error) {
	switch lower := strings.ToLower(text); label {
	case node.OverlayLabel:
		if strings.Count(text, "=") > 1 && strings.Contains(text, ",") {
			return errs.Invalidf("a workload can have one overlay; use %s for further drives", forkLabel)
		}
		o.ForkMount, err = parseMount(text)
		if errors.Is(err, errMountForm) || strings.HasSuffix(text, ":ro") || strings.HasSuffix(text, ":rw") {
			err = errs.Invalidf("write DRIVE[@SNAPSHOT][/PATH]=/DIR, such as project=/app")
		} else if err == nil && node.HidesSystemFiles(o.MountPath) {
			err = errs.Invalidf("%s would hide system files; choose another directory, such as /app", o.MountPath)
		}
	case node.OverlaySizeLabel:
		var size uint64
		if size, err = units.ParseSize(text); err == nil && size != 0 && (size < volumes.MinSize || size > volumes.MaxSize) {
			err = errs.Invalidf("the size must be from %d MiB to %d GiB, such as 20GiB", volumes.MinSize>>20, volumes.MaxSize>>30)
		}
		o.SizeMiB = int(size >> 20)
	case node.OverlayWarmLabel:
		if o.Warm, err = strconv.ParseBool(lower); err != nil {
			err = errs.Invalidf("write true or false")
		}
	case node.OverlayCommitLabel:
		o.AtEnd, err = parseAtEnd(lower)
	case node.OverlayKeepLabel:
		o.Keep = 0
		if lower != "0" && lower != "never" {
			o.Keep, err = units.ParseDuration(text)
		}
	}
	return err
}

func parseAtEnd(text string) (string, error) {
	switch yes, err := strconv.ParseBool(text); {
	case text == CommitAll, text == CommitUnignored:
		return text, nil
	case err != nil:
		return "", errs.Invalidf("write %s, %s to leave out what git ignores, or false", CommitAll, CommitUnignored)
	case yes:
		return CommitAll, nil
	}
	return "", nil
}

// Commit asks for the changes of an overlay to be written into a fork of its base.
type Commit struct {
	As                 string            `json:"as,omitempty" doc:"Name of the fork. The default is that of the last commit, or else that of the sandbox"`
	TTL                string            `json:"ttl,omitempty" doc:"Delete the fork after this time, such as 30m, 24h or 2w"`
	Labels             map[string]string `json:"labels,omitempty" doc:"For the fork, besides those of the sandbox"`
	Path               string            `json:"path,omitempty" doc:"Commit only this file or directory of the drive"`
	Exclude            []string          `json:"exclude,omitempty" doc:"Leave out what these lines of a .gitignore at the drive's root would match"`
	Gitignore          bool              `json:"gitignore,omitempty" doc:"Leave out what the .gitignore files match"`
	ExcludeGitPrograms bool              `json:"excludeGitPrograms,omitempty" doc:"Leave out hooks and other changes that can make git run a program"`
}

// Committed is the result of a Commit.
type Committed struct {
	Fork     string `json:"fork" doc:"The drive that has the changes"`
	Created  bool   `json:"created" doc:"false: an earlier commit has created the fork"`
	Added    uint64 `json:"added"`
	Modified uint64 `json:"modified"`
	Removed  uint64 `json:"removed"`
	LeftOut  uint64 `json:"leftOut,omitempty" doc:"Changed files and directories that were excluded"`
	Warning  string `json:"warning,omitempty" doc:"Changes can make git run a program"`
}
