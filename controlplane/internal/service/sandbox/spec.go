package sandbox

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/object"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
)

// Defaults and limits.
const (
	defaultImage  = "blaxel/base-image:latest"
	defaultMemory = 4096
	minMemory     = 128
	maxMemory     = 1 << 20
	maxPorts      = 100
	maxEnvBytes   = 128 << 10 // of all together
)

// mask stands in answers for the value of a secret.
const mask = "********"

// apply writes what a request says into s and checks the result. Rules of
// expiry that a request leaves out are gone, everything else stays.
func (s *Stored) apply(in *Spec, regions region.Regions) error {
	if err := in.supported(); err != nil {
		return err
	}
	if in.Region != "" || s.Region == "" {
		chosen, err := regions.Choose(in.Region)
		if err != nil {
			return err
		}
		if s.Region != "" && !regions.Same(s.Region, chosen) {
			return errs.Invalidf("cannot change the sandbox's region from %s", s.Region)
		}
		s.Region = cmp.Or(s.Region, chosen)
	}
	before := *s
	if in.Volumes != nil {
		var err error
		if s.Volumes, err = workload.ParseVolumes(in.Volumes); err != nil {
			return err
		}
	}
	if r := in.Runtime; r != nil {
		if err := s.applyExtra(r.ExtraArgs); err != nil {
			return err
		}
		s.Image, s.Memory = cmp.Or(r.Image, s.Image), cmp.Or(r.Memory, s.Memory)
		s.TTL, s.Expires = r.TTL, r.Expires
		s.StorageMiB = *cmp.Or(r.StorageMB, &s.StorageMiB)
		if r.GraceSeconds != nil {
			s.GraceSeconds = min(*r.GraceSeconds, maxGraceSeconds)
		}
		if r.Envs != nil {
			s.Envs = unmask(r.Envs, s.Envs)
		}
		if r.Ports != nil {
			s.Ports = r.Ports
		}
	}
	s.Image, s.Memory = cmp.Or(s.Image, defaultImage), cmp.Or(s.Memory, defaultMemory)
	s.Policies, s.Retention = nil, ""
	if in.Lifecycle != nil {
		s.Policies, s.Retention = in.Lifecycle.ExpirationPolicies, in.Lifecycle.TerminatedRetention
	}
	if s.Image != before.Image || s.Memory != before.Memory || s.StorageMiB != before.StorageMiB ||
		!sameEnvs(s.Envs, before.Envs) || !slices.Equal(s.Volumes, before.Volumes) {
		s.Build++
	}
	return s.check()
}

func sameEnvs(a, b []Env) bool { return len(a) == 0 && len(b) == 0 || reflect.DeepEqual(a, b) }

// supported refuses what this installation would otherwise silently not do.
func (in *Spec) supported() error {
	switch {
	case in.Enabled != nil && !*in.Enabled:
		return api.NotImplemented("disabled sandboxes", "remove spec.enabled, or delete the sandbox")
	case in.VPC != "":
		return api.NotImplemented("private networks", "remove spec.vpc")
	}
	return nil
}

// unmask puts the values of secrets back that clients got masked and send as
// they got them.
func unmask(envs, stored []Env) []Env {
	out := slices.Clone(envs)
	for i, e := range out {
		if !e.Secret || e.Value != mask {
			continue
		}
		if at := slices.IndexFunc(stored, func(s Env) bool { return s.Secret && s.Name == e.Name }); at >= 0 {
			out[i].Value = stored[at].Value
		}
	}
	return out
}

func (s *Stored) check() error {
	if s.Memory < minMemory || s.Memory > maxMemory {
		return errs.Invalidf("spec.runtime.memory is %d MiB, but must be from %d to %d", s.Memory, minMemory, maxMemory)
	}
	if err := checkStorage(s.StorageMiB); err != nil {
		return err
	}
	if len(s.Ports) > maxPorts {
		return errs.Invalidf("spec.runtime.ports has %d ports; the limit is %d", len(s.Ports), maxPorts)
	}
	// Clients also list the ports that the platform itself uses in every sandbox. Accepting those is
	// safe, because the list only describes the sandbox and opens no port.
	for i, p := range s.Ports {
		if p.Target < 1 || p.Target > 65535 {
			return errs.Invalidf("spec.runtime.ports[%d].target is %d, but ports are from 1 to 65535", i, p.Target)
		}
	}
	size := 0
	for i, e := range s.Envs {
		if err := workload.CheckEnv(i, e.Name, e.Value); err != nil {
			return err
		}
		size += len(e.Name) + len(e.Value)
	}
	if size > maxEnvBytes {
		return errs.Invalidf("spec.runtime.envs has %d bytes; the limit is %d", size, maxEnvBytes)
	}
	if _, err := s.retention(); err != nil {
		return err
	}
	_, err := s.ending(time.Time{}, time.Time{})
	return err
}

// render is the public form of r.
func (s *Service) render(r *resource, gateway string, secrets bool) Sandbox {
	out := Sandbox{
		Metadata: object.MetadataOf(r.Workspace, r.Name, r.Meta),
		Spec: Spec{Region: r.Spec.Region, Network: r.Spec.Network.public(), Volumes: workload.RenderVolumes(r.Spec.Volumes), Runtime: &Runtime{
			Image: r.Spec.Image, Memory: r.Spec.Memory, Envs: slices.Clone(r.Spec.Envs), Ports: r.Spec.Ports,
			TTL: r.Spec.TTL, Expires: r.Spec.Expires, ExtraArgs: r.Spec.Extra, Generation: generation,
		}},
		Status: publicStatus(r), Events: object.Events(r.Events), Archive: r.Spec.Archive.public(), Forks: r.Spec.Forks.Mounts,
		Overlay: renderOverlay(r.Spec.Forks.Overlay),
	}
	out.Spec.Enabled = new(true) // bl sends a missing one back as false
	if len(r.Spec.Policies) > 0 || r.Spec.Retention != "" {
		out.Spec.Lifecycle = &Lifecycle{ExpirationPolicies: r.Spec.Policies, TerminatedRetention: r.Spec.Retention}
	}
	if r.Spec.StorageMiB != 0 {
		out.Spec.Runtime.StorageMB = &r.Spec.StorageMiB
	}
	if r.Spec.GraceSeconds != 0 {
		out.Spec.Runtime.GraceSeconds = &r.Spec.GraceSeconds
	}
	if !secrets {
		for i, e := range out.Spec.Runtime.Envs {
			if e.Secret {
				out.Spec.Runtime.Envs[i].Value = mask
			}
		}
	}
	out.Metadata.URL = gateway + "/" + r.Workspace + "/" + Place(r.Name)
	used := s.lastUsed(r)
	out.LastUsedAt = object.Time(used)
	if s.inStandby(r) {
		out.State = "STANDBY"
	} else if r.Phase == Deployed {
		out.State = "RUNNING"
	}
	if r.Spec.Archive.active() {
		used = s.idleSince(r)
	}
	if e, err := s.ending(r, used); err == nil && !e.at.IsZero() && r.Phase != Terminated {
		seconds := int(max(0, time.Until(e.at)).Round(time.Second).Seconds())
		out.ExpiresIn = &seconds
	}
	return out
}

// generation is the name that clients have for this kind of infrastructure.
const generation = "mk3"
