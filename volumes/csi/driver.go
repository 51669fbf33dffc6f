// Package csi is the Container Storage Interface driver. The plugin keeps no state:
// drives and volumes are in the cluster, and mounts are served by daemons that are
// found again through the data directory.
//
// A volume ID is drive/NAME, optionally followed by #ANYTHING so that several
// PersistentVolumes can name one drive, or volume/WORKSPACE/NAME.
//
// This package is not a supported API.
package csi

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

// Name is the driver's name in CSIDriver, StorageClass and PersistentVolume objects.
const Name = "csi.agentdrive"

// nodePrefix begins node IDs, which also name the holders of volumes.
const nodePrefix = "node:"

// Config configures a driver.
type Config struct {
	Node     string // name of this node
	Dir      string // for the state of drive mounts; absolute
	Launcher string // see background.Spec
	Servers  []string
	Key      *trust.Key
	Meta     *metaclient.Client
	Volumes  *attach.Host
	Version  string
	Log      *slog.Logger
	// Kubernetes lets the controller read PersistentVolumes, with its pod's service account.
	Kubernetes bool
}

type driver struct {
	spec.UnimplementedIdentityServer
	spec.UnimplementedControllerServer
	spec.UnimplementedNodeServer
	Config
	kubernetes *kubernetes // nil without Config.Kubernetes
	busy       sync.Map    // keys of the calls in flight
}

// Serve answers the identity, controller and node services until ctx ends.
func Serve(ctx context.Context, l net.Listener, c Config) (err error) {
	d := &driver{Config: c}
	if c.Kubernetes {
		if d.kubernetes, err = connectKubernetes(); err != nil {
			return err
		}
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(d.intercept))
	spec.RegisterIdentityServer(server, d)
	spec.RegisterControllerServer(server, d)
	spec.RegisterNodeServer(server, d)
	defer context.AfterFunc(ctx, server.Stop)()
	return rpc.Serve(server, l)
}

// intercept checks the volume ID, allows one change at a time to a volume or target
// path, and translates errors.
func (d *driver) intercept(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	key := ""
	if r, ok := req.(interface{ GetVolumeId() string }); ok {
		if key = r.GetVolumeId(); key == "" {
			return nil, missing("volume_id")
		}
	}
	switch r := req.(type) {
	case *spec.CreateVolumeRequest:
		key = r.Name
	case *spec.CreateSnapshotRequest:
		key = snapshotID(r.Name)
	case *spec.DeleteSnapshotRequest:
		key = r.SnapshotId
	case interface{ GetTargetPath() string }:
		key = r.GetTargetPath()
	case interface{ GetNodeId() string }:
		key += " " + r.GetNodeId()
	case *spec.NodeGetVolumeStatsRequest, *spec.ValidateVolumeCapabilitiesRequest:
		key = ""
	}
	if key != "" {
		if err := d.claim(key); err != nil {
			return nil, err
		}
		defer d.busy.Delete(key)
	}
	reply, err := handler(ctx, req)
	if err != nil {
		d.Log.Warn("call failed", "method", info.FullMethod, "object", key, "err", err)
		return nil, toStatus(err)
	}
	return reply, nil
}

// claim adds a key to d.busy, from which the caller deletes it.
func (d *driver) claim(key string) error {
	if _, taken := d.busy.LoadOrStore(key, true); taken {
		return status.Error(codes.Aborted, "another call for "+key+" is in flight")
	}
	return nil
}

var codeOf = map[errs.Kind]codes.Code{
	errs.NotExist: codes.NotFound, errs.Exist: codes.AlreadyExists, errs.Range: codes.OutOfRange,
	errs.Invalid: codes.InvalidArgument, errs.Usage: codes.InvalidArgument, errs.NameTooLong: codes.InvalidArgument,
	errs.Busy: codes.FailedPrecondition, errs.Refused: codes.FailedPrecondition, errs.NotEmpty: codes.FailedPrecondition,
	errs.TooBig:  codes.FailedPrecondition,
	errs.NoSpace: codes.ResourceExhausted, errs.Quota: codes.ResourceExhausted, errs.Again: codes.Aborted,
	errs.Unavailable: codes.Unavailable, errs.Timeout: codes.DeadlineExceeded, errs.Canceled: codes.Canceled,
}

func toStatus(err error) error {
	if _, ok := status.FromError(err); ok {
		return err
	}
	code, ok := codeOf[errs.KindOf(err)]
	if !ok {
		code = codes.Internal
	}
	if hint := errs.HintOf(err); hint != "" {
		return status.Error(code, err.Error()+"; "+hint)
	}
	return status.Error(code, err.Error())
}

func missing(field string) error { return status.Error(codes.InvalidArgument, field+" is required") }

func ignoreNotExist(err error) error {
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}

// target is a drive or a volume.
type target struct {
	drive  string // "" for a volume
	alias  bool   // the ID has a #, so it was written by hand
	volume volumes.Ref
}

func (t target) id() string {
	if t.drive != "" {
		return "drive/" + t.drive
	}
	return "volume/" + t.volume.Workspace + "/" + t.volume.Name
}

// parseID returns errs.NotExist for an ID that cannot name anything.
func parseID(id string) (target, error) {
	kind, rest, _ := strings.Cut(id, "/")
	drive, _, alias := strings.Cut(rest, "#")
	workspace, name, _ := strings.Cut(rest, "/")
	switch ref := (volumes.Ref{Workspace: workspace, Name: name}); {
	case kind == "drive" && meta.CheckDriveName(drive) == nil && !meta.IsHiddenDrive(drive):
		return target{drive: drive, alias: alias}, nil
	case kind == "volume" && ref.Check() == nil:
		return target{volume: ref}, nil
	}
	return target{}, errs.E("", errs.NotExist, fmt.Sprintf("no volume %.200q", id), nil).WithHint("use drive/NAME or volume/WORKSPACE/NAME")
}

// find returns errs.NotExist unless the drive or volume exists.
func (d *driver) find(ctx context.Context, id string) (target, error) {
	t, err := parseID(id)
	if err == nil && t.drive != "" {
		_, err = d.findDrive(ctx, t.drive)
	} else if err == nil {
		_, err = d.Volumes.Catalog.Get(ctx, t.volume)
	}
	return t, err
}

func (d *driver) findDrive(ctx context.Context, name string) (info meta.DriveInfo, err error) {
	err = d.Meta.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &info)
	return info, err
}

func multiNode(c *spec.VolumeCapability) bool {
	return strings.HasPrefix(c.GetAccessMode().GetMode().String(), "MULTI_NODE")
}

func hasFlag(c *spec.VolumeCapability, flag string) bool {
	return slices.Contains(c.GetMount().GetMountFlags(), flag)
}

func readOnly(c *spec.VolumeCapability) bool {
	return strings.HasSuffix(c.GetAccessMode().GetMode().String(), "READER_ONLY") || hasFlag(c, "ro")
}

// check returns errs.Invalid unless t can be used in all these ways.
func (t target) check(capabilities ...*spec.VolumeCapability) error {
	kind, filesystem, flags := "volume", "ext4", []string{"ro"}
	if t.drive != "" {
		kind, filesystem, flags = "drive", "agentdrive", []string{"ro", "append-only", "strict", "acl", "noinotify"}
	}
	for _, c := range capabilities {
		switch fs := c.GetMount().GetFsType(); {
		case c.GetAccessMode().GetMode() == spec.VolumeCapability_AccessMode_UNKNOWN || c.GetAccessType() == nil:
			return errs.Invalidf("a volume capability needs an access mode and an access type")
		case t.drive != "" && c.GetBlock() != nil:
			return errs.Invalidf("a drive is not a block device; use a volume")
		case t.drive == "" && multiNode(c):
			return errs.Invalidf("a volume has one holder at a time; use ReadWriteOnce, or a drive")
		case fs != "" && !strings.EqualFold(fs, filesystem):
			return errs.Invalidf("the filesystem type of a %s is %s, not %.40q", kind, filesystem, fs)
		}
		for _, flag := range c.GetMount().GetMountFlags() {
			if !slices.Contains(flags, flag) {
				return errs.Invalidf("unknown mount option %.40q; a %s takes %s", flag, kind, strings.Join(flags, ", "))
			}
		}
	}
	return nil
}

// GetPluginInfo implements spec.IdentityServer.
func (d *driver) GetPluginInfo(context.Context, *spec.GetPluginInfoRequest) (*spec.GetPluginInfoResponse, error) {
	return &spec.GetPluginInfoResponse{Name: Name, VendorVersion: d.Version}, nil
}

// GetPluginCapabilities implements spec.IdentityServer.
func (d *driver) GetPluginCapabilities(context.Context, *spec.GetPluginCapabilitiesRequest) (*spec.GetPluginCapabilitiesResponse, error) {
	return &spec.GetPluginCapabilitiesResponse{Capabilities: []*spec.PluginCapability{
		{Type: &spec.PluginCapability_Service_{Service: &spec.PluginCapability_Service{Type: spec.PluginCapability_Service_CONTROLLER_SERVICE}}},
		{Type: &spec.PluginCapability_VolumeExpansion_{
			VolumeExpansion: &spec.PluginCapability_VolumeExpansion{Type: spec.PluginCapability_VolumeExpansion_ONLINE},
		}},
	}}, nil
}

// Probe implements spec.IdentityServer. It does not ask the servers: a restart of
// the plugin would not end their outage.
func (d *driver) Probe(context.Context, *spec.ProbeRequest) (*spec.ProbeResponse, error) {
	return &spec.ProbeResponse{}, nil
}
