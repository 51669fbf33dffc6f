package kube

import (
	"maps"
	"path"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/controlplane/node/podinit"
)

const (
	containerName = "workload"
	mibPerCPU     = 2048
	tunPath       = "/dev/net/tun"
)

// capabilities are those of a sandbox on a single host.
var capabilities = []corev1.Capability{
	"CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "NET_BIND_SERVICE", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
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
	c := corev1.Container{
		Name: containerName, Image: img.Source, ImagePullPolicy: corev1.PullIfNotPresent, Command: podinit.Command,
		Env:       []corev1.EnvVar{{Name: podinit.KeyVariable, Value: podinit.Credential(b.Key, s.ID)}},
		Resources: resources(int64(s.MemoryMiB), b.RequestPercent),
		SecurityContext: &corev1.SecurityContext{
			RunAsUser: new(int64(0)), RunAsGroup: new(int64(0)), AllowPrivilegeEscalation: new(false),
			Capabilities:   &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}, Add: capabilities},
			SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
		TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
	}
	spec := corev1.PodSpec{
		Hostname: strings.ToLower(s.Name), RestartPolicy: corev1.RestartPolicyNever, DNSPolicy: corev1.DNSDefault,
		AutomountServiceAccountToken: new(false), EnableServiceLinks: new(false),
		TerminationGracePeriodSeconds: new(max(minGraceSeconds, int64(s.Grace.Seconds()))),
		NodeSelector:                  map[string]string{}, Tolerations: b.Tolerations,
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
	return &corev1.Pod{Spec: spec, ObjectMeta: metav1.ObjectMeta{Name: podPrefix + s.ID, Annotations: b.PodAnnotations, Labels: labels}}
}

func kindOf(s node.Spec) string {
	kind, _, _ := strings.Cut(s.Holder, ":")
	return kind
}

// labelsOf returns the labels that are for operators and their policies.
func labelsOf(s node.Spec) map[string]string {
	return map[string]string{"agentdrive/workspace": s.Workspace, "agentdrive/kind": kindOf(s), "agentdrive/name": s.Name}
}
