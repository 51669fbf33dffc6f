package kube

import (
	"maps"
	"path"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"agentdrive/controlplane/internal/sdkenv"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/oci"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/controlplane/node/podinit"
)

const (
	containerName = "workload"
	mibPerCPU     = 2048
	relayMiB      = 64 // for the container beside a virtual machine
	tunPath       = "/dev/net/tun"
)

// capabilities are those of a sandbox on a single host, except NET_RAW: raw packets would pass the filters inside the pod.
var capabilities = []corev1.Capability{
	"AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "NET_BIND_SERVICE", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
}

func resources(memoryMiB, percent int64) corev1.ResourceRequirements {
	bytes, milliCPU := memoryMiB<<20, memoryMiB*1000/mibPerCPU
	list := func(bytes, milliCPU int64) corev1.ResourceList {
		return corev1.ResourceList{
			corev1.ResourceMemory:           *resource.NewQuantity(bytes, resource.BinarySI),
			corev1.ResourceEphemeralStorage: *resource.NewQuantity(bytes, resource.BinarySI),
			corev1.ResourceCPU:              *resource.NewMilliQuantity(milliCPU, resource.DecimalSI),
		}
	}
	return corev1.ResourceRequirements{Limits: list(bytes, max(milliCPU, 1000)), Requests: list(bytes/100*percent, max(1, milliCPU*percent/100))}
}

func (b *Backend) podSpec(s node.Spec, img stored) *corev1.Pod {
	memoryMiB, grace := s.MemoryMiB, s.Grace
	if b.VM != nil {
		memoryMiB, grace = oci.MachineMiB(memoryMiB)+relayMiB, grace+evictionLimit
	}
	c := corev1.Container{
		Name: containerName, Image: img.Source, ImagePullPolicy: corev1.PullIfNotPresent, Command: podinit.Command,
		Env:       []corev1.EnvVar{{Name: podinit.KeyVariable, Value: podinit.Credential(b.Key, s.ID)}},
		Resources: resources(int64(memoryMiB), b.RequestPercent),
		SecurityContext: &corev1.SecurityContext{
			RunAsUser: new(int64(0)), RunAsGroup: new(int64(0)), AllowPrivilegeEscalation: new(b.VM == nil), // for sudo
			Capabilities:   &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}, Add: capabilities},
			SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
		TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
	}
	spec := corev1.PodSpec{
		Hostname: strings.ToLower(s.Name), RestartPolicy: corev1.RestartPolicyNever, DNSPolicy: corev1.DNSDefault,
		AutomountServiceAccountToken: new(false), EnableServiceLinks: new(false),
		TerminationGracePeriodSeconds: new(max(minGraceSeconds, int64(grace.Seconds()))),
		NodeSelector:                  map[string]string{}, Tolerations: b.Tolerations,
		HostAliases: []corev1.HostAlias{{IP: sdkenv.PlatformIP, Hostnames: sdkenv.VendorHosts}},
	}
	hostPath := func(name, from, to string, kind corev1.HostPathType) {
		spec.Volumes = append(spec.Volumes, corev1.Volume{
			Name: name, VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: from, Type: &kind}},
		})
		c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: name, MountPath: to, ReadOnly: true})
	}
	hostPath("platform", path.Join(b.AgentData, "controlplane", "inside"), node.InsideDir, corev1.HostPathDirectory)
	if s.Tun {
		hostPath("tun", tunPath, tunPath, corev1.HostPathCharDev)
	}
	if s.NetAdmin {
		c.SecurityContext.Capabilities.Add = append([]corev1.Capability{"NET_ADMIN", "NET_RAW"}, capabilities...)
	}
	maps.Copy(spec.NodeSelector, b.NodeSelector)
	if b.RegionLabel != "" {
		spec.NodeSelector[b.RegionLabel] = b.Regions.Name(s.Region)
	}
	if b.RuntimeClass != "" {
		spec.RuntimeClassName = &b.RuntimeClass
	}
	if b.GVisor { // or gVisor covers an empty /tmp with a tmpfs, which would hide drives
		spec.Volumes = append(spec.Volumes, corev1.Volume{Name: "tmp", VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}})
		c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: "tmp", MountPath: "/tmp"})
	}
	if b.getsOwnRoot(s) {
		spec.Volumes = append(spec.Volumes, corev1.Volume{Name: podhost.OwnVolume, VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}})
		c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: podhost.OwnVolume, MountPath: podhost.OwnDir})
	}
	if b.UserNamespaces {
		spec.HostUsers = new(false)
	}
	if b.PullSecret != "" {
		spec.ImagePullSecrets = []corev1.LocalObjectReference{{Name: b.PullSecret}}
	}
	spec.Containers = []corev1.Container{c}
	labels := labelsOf(s)
	labels[idLabel], labels[gvisorLabel] = s.ID, strconv.FormatBool(b.GVisor)
	if b.VM != nil {
		labels[vmLabel] = "true"
	}
	return &corev1.Pod{Spec: spec, ObjectMeta: metav1.ObjectMeta{Name: podPrefix + s.ID, Annotations: b.PodAnnotations, Labels: labels}}
}

// avoiding keeps a pod off some nodes.
func avoiding(p *corev1.Pod, nodes []string) *corev1.Pod {
	if len(nodes) == 0 {
		return p
	}
	var term corev1.NodeSelectorTerm
	for _, name := range nodes {
		term.MatchFields = append(term.MatchFields,
			corev1.NodeSelectorRequirement{Key: metav1.ObjectNameField, Operator: corev1.NodeSelectorOpNotIn, Values: []string{name}})
	}
	p.Spec.Affinity = &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{
		RequiredDuringSchedulingIgnoredDuringExecution: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{term}},
	}}
	return p
}

func kindOf(s node.Spec) string {
	kind, _, _ := strings.Cut(s.Holder, ":")
	return kind
}

// labelsOf returns the labels that are for operators and their policies.
func labelsOf(s node.Spec) map[string]string {
	labels := map[string]string{"agentdrive/workspace": s.Workspace, "agentdrive/kind": kindOf(s), "agentdrive/name": s.Name}
	if s.Overlay != nil {
		labels[overlayLabel] = "true"
	}
	return labels
}
