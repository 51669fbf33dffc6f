package sandbox

import (
	"bytes"
	"context"
	"encoding/json"
	"path"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/node"
)

// attachment is an element of Spec.Volumes.
type attachment struct {
	Name      string `json:"name"`
	MountPath string `json:"mountPath"`
	ReadOnly  bool   `json:"readOnly"`
	Type      string `json:"type,omitempty"`
	SizeMB    int    `json:"sizeMb,omitempty"`
}

const ephemeral = "ephemeral"

func parseVolumes(list []any) (mounts []node.VolumeMount, err error) {
	for i, item := range list {
		text, err := json.Marshal(item)
		if err != nil {
			return nil, err
		}
		var a attachment
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&a); err != nil {
			return nil, invalid("spec.volumes[%d]: %.200v; expected {name, mountPath, readOnly, type, sizeMb}", i, err)
		}
		switch kind := strings.ToLower(a.Type); {
		case a.Name == "" || a.MountPath == "":
			return nil, invalid("spec.volumes[%d] needs a name and a mountPath", i)
		case kind != "" && kind != "persistent" && kind != ephemeral:
			return nil, invalid("spec.volumes[%d].type is %.40q, but must be persistent or ephemeral", i, a.Type)
		case (kind == ephemeral) != (a.SizeMB != 0):
			return nil, invalid("spec.volumes[%d]: set both type \"ephemeral\" and sizeMb, or neither", i)
		}
		mounts = append(mounts, node.VolumeMount{Name: a.Name, MountPath: path.Clean(a.MountPath), ReadOnly: a.ReadOnly, EphemeralMiB: a.SizeMB})
	}
	return mounts, nil
}

func renderVolumes(mounts []node.VolumeMount) (list []any) {
	for _, m := range mounts {
		a := attachment{Name: m.Name, MountPath: m.MountPath, ReadOnly: m.ReadOnly, SizeMB: m.EphemeralMiB}
		if m.EphemeralMiB != 0 {
			a.Type = ephemeral
		}
		list = append(list, a)
	}
	return list
}

func holderName(r *resource) string { return "sandbox:" + r.Name }

// checkVolumes finds mistakes before anything is started or stopped. The node
// decides between concurrent requests.
func (s *Service) checkVolumes(ctx context.Context, r *resource) error {
	if len(r.Spec.Volumes) > 0 && s.CheckVolume == nil {
		return api.NotImplemented("volumes", "remove spec.volumes")
	}
	if err := node.CheckVolumes(r.Workspace, r.Spec.Volumes); err != nil {
		return err
	}
	for _, m := range r.Spec.Volumes {
		if m.EphemeralMiB != 0 {
			continue
		}
		if err := s.CheckVolume(ctx, r.Workspace, m.Name, r.Spec.Region, holderName(r)); err != nil {
			return err
		}
	}
	return nil
}

// VolumeUser returns the holder name of the sandbox that uses a volume, or "". A
// sandbox keeps its volumes while it restarts, although they are detached then.
func (s *Service) VolumeUser(ctx context.Context, workspace, volume string) (holder string, err error) {
	matches := func(m node.VolumeMount) bool { return m.Name == volume && m.EphemeralMiB == 0 }
	err = s.Resources.Each(ctx, workspace, func(r *resource) error {
		if r.Status.Instance > 0 && len(mayRun(r)) > 0 && slices.ContainsFunc(r.Spec.Volumes, matches) {
			holder = holderName(r)
		}
		return nil
	})
	return holder, err
}
