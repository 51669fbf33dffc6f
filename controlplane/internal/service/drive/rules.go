package drive

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Modes of a permission.
const (
	modeRead      = "read"
	modeReadWrite = "read-write"
)

const maxPermissions = 3

// Permission lets workloads use a part of a drive.
type Permission struct {
	Labels map[string]string `json:"labels,omitempty" doc:"The workload must have all of them; none: every workload"`
	Mode   string            `json:"mode,omitempty" enum:"read,read-write" doc:"The default is read-write; with append it is read"`
	// Append is ours. It is no third mode because public clients cannot read a list
	// of drives that has one; they hand on a field that they do not know.
	Append bool   `json:"append,omitempty" doc:"With read: also make new files, and add to the end of files"`
	Path   string `json:"path,omitempty" doc:"The subtree to which it is confined; the default is /"`
}

// mount is the mode in which it lets a drive be mounted.
func (p Permission) mount() meta.MountMode {
	switch {
	case p.Append:
		return meta.AppendOnly
	case p.Mode == modeRead:
		return meta.ReadOnly
	}
	return meta.ReadWrite
}

// normalize checks permissions and spells out their defaults.
func normalize(list []Permission) ([]Permission, error) {
	if len(list) > maxPermissions {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("spec.permissions has %d rules; the limit is %d", len(list), maxPermissions), nil)
	}
	out := make([]Permission, 0, len(list))
	for i, p := range list {
		field := fmt.Sprintf("spec.permissions[%d]", i)
		switch {
		case p.Mode == "" && p.Append:
			p.Mode = modeRead
		case p.Mode == "":
			p.Mode = modeReadWrite
		case p.Mode != modeRead && p.Mode != modeReadWrite:
			return nil, errs.E("", errs.Invalid, fmt.Sprintf("%s.mode is %.40q, but must be %s or %s", field, p.Mode, modeRead, modeReadWrite), nil)
		case p.Mode == modeReadWrite && p.Append:
			return nil, errs.E("", errs.Invalid,
				fmt.Sprintf("%s.append applies only to mode %s; write access already includes appending", field, modeRead), nil)
		}
		if p.Path == "" {
			p.Path = "/"
		}
		if !path.IsAbs(p.Path) || slices.Contains(strings.Split(p.Path, "/"), "..") {
			return nil, errs.E("", errs.Invalid, fmt.Sprintf("%s.path is %.80q, but must begin with / and must not contain ..", field, p.Path), nil)
		}
		p.Path = path.Clean(p.Path)
		if err := object.CheckLabels(field+".labels", p.Labels); err != nil {
			return nil, err
		}
		out = append(out, p)
	}
	return out, nil
}

// access is what a workload may do with a drive.
type access struct {
	denied bool
	path   string
	mode   meta.MountMode
	files  bool // of what a request needs: it shows or changes files
}

// decide finds the first permission whose labels the workload all has. Without
// permissions everybody in the workspace may do everything.
func decide(list []Permission, labels map[string]string) access {
	if len(list) == 0 {
		return access{path: "/"}
	}
	for _, p := range list {
		if has(labels, p.Labels) {
			return access{path: p.Path, mode: p.mount()}
		}
	}
	return access{denied: true}
}

func has(labels, wanted map[string]string) bool {
	for k, v := range wanted {
		if got, ok := labels[k]; !ok || got != v {
			return false
		}
	}
	return true
}

// covers tells whether a workload with this access may reach dir.
func (a access) covers(dir string) bool {
	return !a.denied && (a.path == "/" || dir == a.path || strings.HasPrefix(dir, a.path+"/"))
}

// narrower tells whether something that before allows is not allowed any more.
func (a access) narrower(before access) bool {
	return !before.denied && (!a.covers(before.path) || a.mode > before.mode)
}

// describe names the rules of a drive for an error.
func describe(list []Permission) string {
	var rules []string
	for _, p := range list {
		var labels []string
		for _, k := range slices.Sorted(maps.Keys(p.Labels)) {
			labels = append(labels, k+"="+p.Labels[k])
		}
		who := "every workload"
		if len(labels) > 0 {
			who = "workloads with " + strings.Join(labels, " and ")
		}
		what := p.Mode
		if p.Append {
			what += " and append to"
		}
		rules = append(rules, fmt.Sprintf("%s may %s %s", who, what, p.Path))
	}
	return strings.Join(rules, "; ")
}
