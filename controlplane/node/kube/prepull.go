package kube

import (
	"context"
	"encoding/json"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// daemonSetPatch is the part of a DaemonSet that the control plane owns.
type daemonSetPatch struct {
	metav1.TypeMeta
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
		Template struct {
			Spec corev1.PodSpec `json:"spec"`
		} `json:"template"`
	} `json:"spec"`
}

// prePull gives the chart's DaemonSet a container for each shared image, under the digest
// by which pods ask for it: the chart knows only tags, which move. Server-side apply
// keeps the chart's containers, and removes those that an earlier call added.
func (b *Backend) prePull(ctx context.Context) error {
	if b.ImageDaemonSet == "" {
		return nil
	}
	images, err := b.catalog.all(ctx)
	if err != nil {
		return err
	}
	patch := daemonSetPatch{TypeMeta: metav1.TypeMeta{APIVersion: "apps/v1", Kind: "DaemonSet"}, Metadata: metav1.ObjectMeta{Name: b.ImageDaemonSet}}
	pod := &patch.Spec.Template.Spec
	for _, img := range images {
		if img.Shared != "" && !slices.ContainsFunc(pod.Containers, func(c corev1.Container) bool { return c.Image == img.Source }) {
			pod.Containers = append(pod.Containers, idleContainer(img.Source))
		}
	}
	body, err := json.Marshal(patch)
	if err != nil || len(pod.Containers) == 0 {
		return err
	}
	return apiError(b.pods.client.Patch(types.ApplyPatchType).AbsPath("/apis/apps/v1").Namespace(b.Namespace).
		Resource("daemonsets").Name(b.ImageDaemonSet).Param("fieldManager", "agentdrive").Param("force", "true").Body(body).Do(ctx).Error())
}

func idleContainer(image string) corev1.Container {
	return corev1.Container{
		Name: "pinned-" + recordName(image)[:12], Image: image, Command: []string{"/bin/sh", "-c", "trap exit TERM; sleep 2147483647 & wait"},
		Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{
			corev1.ResourceCPU: resource.MustParse("1m"), corev1.ResourceMemory: resource.MustParse("4Mi"),
		}},
		SecurityContext: &corev1.SecurityContext{
			AllowPrivilegeEscalation: new(false), ReadOnlyRootFilesystem: new(true),
			Capabilities:   &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
			SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
	}
}
