//go:build long

package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	quantity "k8s.io/apimachinery/pkg/api/resource"
)

const (
	volumesPath     = "/api/v1/persistentvolumes/"
	attachmentsPath = "/apis/storage.k8s.io/v1/volumeattachments/"
	provisionedBy   = "pv.kubernetes.io/provisioned-by"
)

// sidecars does the work of csi-attacher, csi-provisioner and csi-resizer, which no
// package has, with their service account. A step that fails is tried again in the next round.
type sidecars struct {
	kubeAPI
	ctx    context.Context
	driver csi.ControllerClient
}

func newSidecars(t *testing.T, api kubeAPI, dir string) sidecars {
	api.user = "system:serviceaccount:storage:ad-csi"
	conn, err := grpc.NewClient("passthrough:///csi", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			found, _ := filepath.Glob(dir + "/node1/lib/kubelet/pods/*/volumes/kubernetes.io~empty-dir/socket")
			f, err := os.Open(strings.Join(found, "")) // the path is too long for a socket address
			if err != nil {
				return nil, err
			}
			defer f.Close()
			return net.Dial("unix", fmt.Sprintf("/proc/self/fd/%d/csi.sock", f.Fd()))
		}))
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return sidecars{api, t.Context(), csi.NewControllerClient(conn)}
}

func (s sidecars) repeat(round func()) {
	for ; s.ctx.Err() == nil; time.Sleep(time.Second) {
		round()
	}
}

func listOf[T any](s sidecars, path string) []T {
	var list struct{ Items []T }
	s.call(http.MethodGet, path, "", &list)
	return list.Items
}

func (s sidecars) patch(path, format string, args ...any) {
	s.call(http.MethodPatch, path, fmt.Sprintf(format, args...), nil)
}

// volume returns nil unless the volume belongs to a CSI driver.
func (s sidecars) volume(name string) (pv *corev1.PersistentVolume) {
	if name == "" || s.call(http.MethodGet, volumesPath+name, "", &pv) != nil || pv.Spec.CSI == nil {
		return nil
	}
	return pv
}

func capability(modes []corev1.PersistentVolumeAccessMode, kind *corev1.PersistentVolumeMode) *csi.VolumeCapability {
	c := &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER},
	}
	if *kind == corev1.PersistentVolumeBlock {
		c.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
	if modes[0] == corev1.ReadWriteOnce {
		c.AccessMode.Mode = csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER
	}
	return c
}

func (s sidecars) attach() {
	for _, a := range listOf[storagev1.VolumeAttachment](s, attachmentsPath) {
		if a.Status.Attached && a.DeletionTimestamp == nil {
			continue
		}
		pv := s.volume(*a.Spec.Source.PersistentVolumeName)
		if pv == nil {
			continue
		}
		id, node, path := pv.Spec.CSI.VolumeHandle, "node:"+a.Spec.NodeName, attachmentsPath+a.Name
		if a.DeletionTimestamp != nil {
			_, err := s.driver.ControllerUnpublishVolume(s.ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: id, NodeId: node})
			if err == nil {
				s.patch(path, `{"metadata": {"finalizers": null}}`)
			}
			continue
		}
		_, err := s.driver.ControllerPublishVolume(s.ctx, &csi.ControllerPublishVolumeRequest{
			VolumeId: id, NodeId: node, VolumeCapability: capability(pv.Spec.AccessModes, pv.Spec.VolumeMode),
		})
		if err == nil {
			s.patch(path, `{"metadata": {"finalizers": ["test/attacher"]}}`)
			s.patch(path+"/status", `{"status": {"attached": true}}`)
		}
	}
}

func (s sidecars) claims() []corev1.PersistentVolumeClaim {
	return listOf[corev1.PersistentVolumeClaim](s, "/api/v1/persistentvolumeclaims")
}

func (s sidecars) provision() {
	for _, class := range listOf[storagev1.StorageClass](s, "/apis/storage.k8s.io/v1/storageclasses") {
		for _, claim := range s.claims() {
			wanted := claim.Spec.StorageClassName
			if claim.Spec.VolumeName == "" && wanted != nil && *wanted == class.Name {
				s.create(claim, class)
			}
		}
	}
	for _, pv := range listOf[corev1.PersistentVolume](s, volumesPath) {
		if pv.Status.Phase != corev1.VolumeReleased || pv.Annotations[provisionedBy] == "" {
			continue
		}
		if _, err := s.driver.DeleteVolume(s.ctx, &csi.DeleteVolumeRequest{VolumeId: pv.Spec.CSI.VolumeHandle}); err == nil {
			s.call(http.MethodDelete, volumesPath+pv.Name, "", nil)
		}
	}
}

func (s sidecars) create(claim corev1.PersistentVolumeClaim, class storagev1.StorageClass) {
	var pv corev1.PersistentVolume
	pv.Name, pv.Annotations = "pvc-"+string(claim.UID), map[string]string{provisionedBy: class.Provisioner}
	var source *csi.VolumeContentSource
	if from := claim.Spec.DataSource; from != nil && from.Kind == "PersistentVolumeClaim" {
		source = s.sourceClaim(claim.Namespace, from.Name)
	} else if from != nil {
		source = s.snapshot(claim.Namespace, from.Name)
	}
	created, err := s.driver.CreateVolume(s.ctx, &csi.CreateVolumeRequest{
		Name: pv.Name, Parameters: class.Parameters, VolumeContentSource: source,
		CapacityRange:      &csi.CapacityRange{RequiredBytes: claim.Spec.Resources.Requests.Storage().Value()},
		VolumeCapabilities: []*csi.VolumeCapability{capability(claim.Spec.AccessModes, claim.Spec.VolumeMode)},
	})
	if err != nil {
		return
	}
	size := quantity.NewQuantity(created.Volume.CapacityBytes, quantity.BinarySI)
	pv.Spec = corev1.PersistentVolumeSpec{
		Capacity: corev1.ResourceList{corev1.ResourceStorage: *size}, StorageClassName: class.Name,
		AccessModes: claim.Spec.AccessModes, VolumeMode: claim.Spec.VolumeMode,
		ClaimRef:                      &corev1.ObjectReference{Namespace: claim.Namespace, Name: claim.Name, UID: claim.UID},
		PersistentVolumeReclaimPolicy: *class.ReclaimPolicy,
	}
	pv.Spec.CSI = &corev1.CSIPersistentVolumeSource{
		Driver: class.Provisioner, VolumeHandle: created.Volume.VolumeId, VolumeAttributes: created.Volume.VolumeContext,
	}
	body, _ := json.Marshal(pv) // API objects always encode
	s.call(http.MethodPost, volumesPath, string(body), nil)
}

// sourceClaim returns an empty id, which the driver refuses, until the claim is bound.
func (s sidecars) sourceClaim(namespace, name string) *csi.VolumeContentSource {
	var claim corev1.PersistentVolumeClaim
	s.call(http.MethodGet, "/api/v1/namespaces/"+namespace+"/persistentvolumeclaims/"+name, "", &claim)
	source := new(csi.VolumeContentSource_VolumeSource)
	if pv := s.volume(claim.Spec.VolumeName); pv != nil && claim.Status.Phase == corev1.ClaimBound {
		source.VolumeId = pv.Spec.CSI.VolumeHandle
	}
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: source}}
}

// snapshot returns an empty id, which the driver refuses, until the VolumeSnapshot has been taken.
func (s sidecars) snapshot(namespace, name string) *csi.VolumeContentSource {
	const api = "/apis/snapshot.storage.k8s.io/v1/"
	var found struct {
		Status struct{ BoundVolumeSnapshotContentName, SnapshotHandle string }
	}
	s.call(http.MethodGet, api+"namespaces/"+namespace+"/volumesnapshots/"+name, "", &found)
	s.call(http.MethodGet, api+"volumesnapshotcontents/"+found.Status.BoundVolumeSnapshotContentName, "", &found)
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{
		Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: found.Status.SnapshotHandle},
	}}
}

func (s sidecars) resize() {
	for _, claim := range s.claims() {
		pv, wanted := s.volume(claim.Spec.VolumeName), claim.Spec.Resources.Requests.Storage()
		if pv == nil || pv.Spec.Capacity.Storage().Cmp(*wanted) >= 0 {
			continue
		}
		grown, err := s.driver.ControllerExpandVolume(s.ctx, &csi.ControllerExpandVolumeRequest{
			VolumeId: pv.Spec.CSI.VolumeHandle, CapacityRange: &csi.CapacityRange{RequiredBytes: wanted.Value()},
		})
		if err != nil {
			continue
		}
		size := quantity.NewQuantity(grown.CapacityBytes, quantity.BinarySI)
		status := `{"status": {"capacity": {"storage": %q}}}`
		if grown.NodeExpansionRequired {
			status = `{"status": {"allocatedResources": {"storage": %q}, "allocatedResourceStatuses": {"storage": "NodeResizePending"}}}`
		}
		s.patch("/api/v1/namespaces/"+claim.Namespace+"/persistentvolumeclaims/"+claim.Name+"/status", status, size)
		s.patch(volumesPath+pv.Name, `{"spec": {"capacity": {"storage": %q}}}`, size)
	}
}
