package workload

import (
	"bytes"
	"encoding/json"
	"path"
	"regexp"
	"strings"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// attachment is an element of the API's spec.volumes.
type attachment struct {
	Name      string `json:"name"`
	MountPath string `json:"mountPath"`
	ReadOnly  bool   `json:"readOnly"`
	Type      string `json:"type,omitempty"`
	SizeMB    int    `json:"sizeMb,omitempty"`
}

const ephemeral = "ephemeral"

// ParseVolumes reads the API's spec.volumes.
func ParseVolumes(list []any) (mounts []node.VolumeMount, err error) {
	for i, item := range list {
		text, err := json.Marshal(item)
		if err != nil {
			return nil, err
		}
		var a attachment
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&a); err != nil {
			return nil, errs.Invalidf("spec.volumes[%d]: %.200v; expected {name, mountPath, readOnly, type, sizeMb}", i, err)
		}
		switch kind := strings.ToLower(a.Type); {
		case a.Name == "" || a.MountPath == "":
			return nil, errs.Invalidf("spec.volumes[%d] needs a name and a mountPath", i)
		case kind != "" && kind != "persistent" && kind != ephemeral:
			return nil, errs.Invalidf("spec.volumes[%d].type is %.40q, but must be persistent or ephemeral", i, a.Type)
		case (kind == ephemeral) != (a.SizeMB != 0):
			return nil, errs.Invalidf("spec.volumes[%d]: set both type \"ephemeral\" and sizeMb, or neither", i)
		}
		mounts = append(mounts, node.VolumeMount{Name: a.Name, MountPath: path.Clean(a.MountPath), ReadOnly: a.ReadOnly, EphemeralMiB: a.SizeMB})
	}
	return mounts, nil
}

// RenderVolumes is the inverse of ParseVolumes.
func RenderVolumes(mounts []node.VolumeMount) (list []any) {
	for _, m := range mounts {
		a := attachment{Name: m.Name, MountPath: m.MountPath, ReadOnly: m.ReadOnly, SizeMB: m.EphemeralMiB}
		if m.EphemeralMiB != 0 {
			a.Type = ephemeral
		}
		list = append(list, a)
	}
	return list
}

var envForm = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]*$`)

// CheckEnv validates element i of the API's spec.runtime.envs.
func CheckEnv(i int, name, value string) error {
	if !envForm.MatchString(name) {
		return errs.Invalidf("spec.runtime.envs[%d]: invalid variable name %.40q", i, name)
	}
	if strings.ContainsRune(value, 0) {
		return errs.Invalidf("spec.runtime.envs[%d]: the value of %s has a zero byte", i, name)
	}
	return nil
}
