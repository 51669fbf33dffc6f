// Package kube runs workloads as Kubernetes pods. It is a node.Runtime below the
// same agent that a single host uses, so all services work on it unchanged.
//
//	control plane -> API server   create, watch and delete pods
//	              -> pod          boot (package podinit), then the sandbox API
//	              -> node agent   drives, overlays, volumes, network rules, standby, saved files and virtual machines (package podhost)
//
// Only the leader uses it. A workload is one pod that is never restarted, and is
// gone only when Kubernetes says so; nothing is force-deleted.
//
// This package is not a supported API.
package kube

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	corev1 "k8s.io/api/core/v1"

	"agentdrive/controlplane/node/image"
	"agentdrive/internal/errs"
	"agentdrive/internal/strictjson"
	"agentdrive/internal/units"
)

// Settings is the file that the Helm chart writes.
type Settings struct {
	Namespace string `json:"namespace"` // of the pods
	// API and Gateway are the control plane's Service, as HOST:PORT.
	API     string `json:"api"`
	Gateway string `json:"gateway"`
	// AgentPort and AgentData are the port and data directory of the node agents.
	AgentPort int    `json:"agentPort"`
	AgentData string `json:"agentData"`
	// Images maps the names of shared images to references in a registry.
	Images map[string]string `json:"images"`
	// Registry is the prefix of built images; "" disables builds.
	Registry   string `json:"registry"`
	PullSecret string `json:"pullSecret"`

	RuntimeClass string `json:"runtimeClass"`
	GVisor       bool   `json:"gvisor"` // RuntimeClass runs gVisor
	// RegionLabel is the node label whose value is a region's name; "" ignores regions.
	RegionLabel    string              `json:"regionLabel"`
	NodeSelector   map[string]string   `json:"nodeSelector"`
	Tolerations    []corev1.Toleration `json:"tolerations"`
	UserNamespaces bool                `json:"userNamespaces"`
	// RequestPercent is the share of its limits that a pod requests.
	RequestPercent int64             `json:"requestPercent"`
	PodAnnotations map[string]string `json:"podAnnotations"`
	// ImageDaemonSet, in Namespace, keeps the shared images on the nodes; "" is none.
	ImageDaemonSet string `json:"imageDaemonSet"`
	// BlockNode keeps workloads from the ports of their node, other than DNS and OpenNodePorts.
	BlockNode     bool     `json:"blockNode"`
	OpenNodePorts []uint16 `json:"openNodePorts"`
	// NameServers are those that the NetworkPolicy lets workloads reach; empty is all.
	NameServers []netip.Prefix `json:"nameServers"`
	// KubeletDir is the kubelet's directory on the nodes; "" disables storageMb and snapshots of sandboxes.
	KubeletDir string `json:"kubeletDir"`
	Pools      []Pool `json:"pools"`
	// VM, unless nil, runs new workloads in virtual machines.
	VM *VMSettings `json:"vm"`
}

// VMSettings are as the flags of a single host.
type VMSettings struct {
	Emulated       bool   `json:"emulated"`
	CPU            string `json:"cpu"`            // "" is baselineCPU, unless Emulated
	HibernateAfter string `json:"hibernateAfter"` // a time, or "off"

	delay time.Duration
}

// baselineCPU is x86-64-v3 with AES. It has none of the features that later processors have dropped, such as
// TSX and MPX, so saved memory loads after the nodes are replaced.
const baselineCPU = "Haswell-v4"

// LoadSettings reads and checks a settings file.
func LoadSettings(file string) (s Settings, err error) {
	text, err := os.ReadFile(file)
	if err == nil {
		err = strictjson.Unmarshal(text, &s)
	}
	if err == nil {
		err = s.check()
	}
	if err != nil {
		return s, errs.E("", errs.Usage, file, err)
	}
	return s, nil
}

func (s *Settings) check() error {
	if s.Namespace == "" || s.API == "" || s.Gateway == "" || s.AgentPort == 0 || !path.IsAbs(s.AgentData) {
		return errors.New("namespace, api, gateway, agentPort and agentData are required")
	}
	if s.GVisor && s.RuntimeClass == "" {
		return errors.New("gvisor needs the name of its runtimeClass")
	}
	if s.RequestPercent < 1 || s.RequestPercent > 100 {
		return errors.New("requestPercent must be from 1 to 100")
	}
	if _, err := name.NewRepository(s.Registry + "/workspace"); s.Registry != "" && err != nil {
		return fmt.Errorf("registry: %w", err)
	}
	for _, p := range s.Pools {
		if err := p.Check(); err != nil {
			return err
		} else if !s.hasOwnRoots() {
			return errors.New("pools need kubeletDir, and do not work with gvisor or userNamespaces")
		}
	}
	if err := s.checkVM(); err != nil {
		return err
	}
	images := map[string]string{}
	for ref, source := range s.Images {
		canonical, err := image.Canonical(ref)
		if err == nil {
			_, err = name.ParseReference(source)
		}
		if err != nil {
			return fmt.Errorf("image %s: %w", ref, err)
		}
		images[canonical] = source
	}
	s.Images = images
	return nil
}

func (s *Settings) checkVM() (err error) {
	if s.VM != nil && !s.VM.Emulated {
		s.VM.CPU = cmp.Or(s.VM.CPU, baselineCPU)
	}
	switch {
	case s.VM == nil:
	case s.VM.Emulated && s.VM.CPU != "":
		return errors.New("vm.cpu does not work with vm.emulated")
	case s.GVisor || s.UserNamespaces:
		return errors.New("vm does not work with gvisor or userNamespaces")
	case s.VM.HibernateAfter != "off":
		if s.VM.delay, err = units.ParseDuration(s.VM.HibernateAfter); err != nil || s.VM.delay <= 0 {
			return errors.New(`vm.hibernateAfter must be a time such as 10m, or "off"`)
		}
	}
	return nil
}

// hasOwnRoots reports whether a node can give pods a podhost.Root.
func (s *Settings) hasOwnRoots() bool { return s.KubeletDir != "" && !s.GVisor && !s.UserNamespaces }
