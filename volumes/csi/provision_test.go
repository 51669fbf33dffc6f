package csi

import (
	"fmt"
	"testing"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
	"agentdrive/volumes/internal/record"
)

func (p *plugin) delete(id string) (any, error) {
	return p.DeleteVolume(p.ctx, &spec.DeleteVolumeRequest{VolumeId: id})
}

func (p *plugin) expand(id string, size int64) (*spec.ControllerExpandVolumeResponse, error) {
	return p.ControllerExpandVolume(p.ctx, &spec.ControllerExpandVolumeRequest{VolumeId: id, CapacityRange: &spec.CapacityRange{RequiredBytes: size}})
}

// byHand creates a drive as an operator does.
func (p *plugin) byHand(name string, quota uint64) {
	p.Helper()
	var info meta.DriveInfo
	p.check(p.d.Meta.Leader(p.ctx, 0, meta.CallCreate, &meta.DriveCall{Name: name, IfNotExists: true}, &info))
	p.check(setQuota(p.ctx, p.d.Meta, info, quota, nil))
}

func (p *plugin) wantCapacity(id string, want uint64) {
	p.Helper()
	t, err := parseID(id)
	p.check(err)
	if got, err := p.d.capacity(p.ctx, t); err != nil || got != want {
		p.Fatalf("%s has %d bytes, %v; want %d", id, got, err, want)
	}
}

func (p *plugin) wantNoRecords() {
	p.Helper()
	keys, err := record.List(p.ctx, p.d.Meta, "", func(rec meta.Record) (string, error) { return rec.Key, nil })
	if err != nil || len(keys) > 0 {
		p.Fatalf("left: %q, %v", keys, err)
	}
}

func TestBadClaims(t *testing.T) {
	p := newPlugin(t)
	type request = spec.CreateVolumeRequest
	set := func(key, value string) func(*request) { return func(r *request) { r.Parameters[key] = value } }
	sized := func(least, most int64) func(*request) {
		return func(r *request) { r.CapacityRange = &spec.CapacityRange{RequiredBytes: least, LimitBytes: most} }
	}
	const bad, many = codes.InvalidArgument, spec.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	for _, tt := range []struct {
		kind   string
		change func(*request)
		code   codes.Code
		text   string
	}{
		{"volume", func(r *request) { r.Name = "" }, bad, "name is required"},
		{"volume", func(r *request) { r.VolumeCapabilities = nil }, bad, "volume_capabilities"},
		{"volume", func(r *request) { r.VolumeCapabilities[0].AccessMode = nil }, bad, "needs an access mode"},
		{"volume", func(r *request) { r.VolumeCapabilities[0].AccessMode.Mode = many }, bad, "one holder"},
		{"volume", func(r *request) { r.VolumeCapabilities[0].GetMount().FsType = "xfs" }, bad, "is ext4"},
		{"volume", func(r *request) { r.VolumeContentSource = new(spec.VolumeContentSource) }, bad, "volume_content_source"},
		{"volume", func(r *request) { r.MutableParameters = r.Parameters }, bad, "mutable"},
		{"volume", set("type", "disk"), bad, "must be drive or volume"},
		{"volume", set("maxFiles", "1"), bad, "unknown volume parameter"},
		{"volume", set("workspace", "A B"), bad, "invalid name"},
		{"volume", sized(-1, 0), bad, "negative"},
		{"volume", sized(0, mib), codes.OutOfRange, "no capacity fits"},
		{"volume", sized(16*mib+1, 16*mib+2), codes.OutOfRange, "whole MiB"},
		{"volume", sized(volumes.MaxSize+1, 0), codes.OutOfRange, "8 TiB"},
		{"drive", func(r *request) { r.VolumeCapabilities[0] = block() }, bad, "not a block device"},
		{"drive", set("workspace", "w"), bad, "unknown drive parameter"},
		{"drive", set("maxFiles", "many"), bad, "must be a number"},
		{"drive", set("drivePath", "../a"), bad, "without .."},
		{"drive", sized(2, 1), codes.OutOfRange, "no capacity fits"},
	} {
		r := claim("claim", tt.kind)
		tt.change(r)
		p.want(tt.code, tt.text)(p.CreateVolume(p.ctx, r))
	}
	p.wantNoRecords()
}

func TestRepeatedClaimsAndResizes(t *testing.T) {
	p := newPlugin(t)
	for kind, id := range map[string]string{"drive": "drive/claim", "volume": "volume/default/claim"} {
		p.want(codes.NotFound, "")(p.expand(id, 32*mib))
		r := claim("claim", kind)
		for range 2 {
			p.ok(p.CreateVolume(p.ctx, r))
		}
		r.CapacityRange.RequiredBytes *= 2
		p.want(codes.AlreadyExists, "already exists with")(p.CreateVolume(p.ctx, r))
		p.want(codes.InvalidArgument, "capacity_range")(p.expand(id, 0))
		p.want(codes.InvalidArgument, "negative")(p.expand(id, -1))
		p.wantCapacity(id, 16*mib)
		for _, size := range []int64{32 * mib, 32 * mib, 24 * mib} {
			if reply, err := p.expand(id, size); err != nil || reply.CapacityBytes != 32*mib {
				t.Fatalf("expanding %s to %d: %v, %v", id, size, reply, err)
			}
		}
		p.wantCapacity(id, 32*mib)
		validated, err := p.ValidateVolumeCapabilities(p.ctx, &spec.ValidateVolumeCapabilitiesRequest{
			VolumeId: id, VolumeCapabilities: []*spec.VolumeCapability{mounted("strict")},
		})
		if err != nil || (validated.Confirmed != nil) != (kind == "drive") {
			t.Errorf("the option strict on a %s: %v, %v", kind, validated, err)
		}
		for range 2 {
			p.ok(p.delete(id))
		}
	}
	p.ok(p.delete("no such id"))
	p.wantNoRecords()
	p.byHand("unlimited", 0)
	p.ok(p.expand("drive/unlimited", mib))
	p.wantCapacity("drive/unlimited", 0)
}

func TestDeletesOnlyWhatItCreated(t *testing.T) {
	p := newPlugin(t)
	kept := func(id string) {
		t.Helper()
		p.want(codes.FailedPrecondition, "so it is kept")(p.delete(id))
		p.ok(p.d.find(p.ctx, id))
	}
	p.byHand("by-hand", 0)
	p.want(codes.AlreadyExists, "")(p.CreateVolume(p.ctx, claim("by-hand", "drive")))
	kept("drive/by-hand")
	kept("drive/by-hand#datasets")

	p.ok(p.d.Volumes.Catalog.Create(p.ctx, disk, volumes.Meta{}, volumes.Spec{Size: 16 * mib}, nil))
	p.ok(p.CreateVolume(p.ctx, claim("disk", "volume"))) // using it does not make it the driver's
	kept(diskID)

	// A drive that has taken the name of a provisioned one is somebody else's.
	const reused = "pvc-00000000-0000-4000-8000-000000000001"
	p.ok(p.CreateVolume(p.ctx, claim(reused, "drive")))
	kept("drive/" + reused + "#copy")
	p.check(p.d.Meta.Leader(p.ctx, 0, meta.CallDelete, &meta.DriveCall{Name: reused}, &meta.Empty{}))
	p.byHand(reused, 16*mib)
	kept("drive/" + reused)

	// Earlier drivers left a generated name and a quota, but no record.
	const earlier = "pvc-00000000-0000-4000-8000-000000000002"
	p.byHand(earlier, 0)
	kept("drive/" + earlier)
	p.byHand(earlier, 16*mib)
	p.ok(p.delete("drive/" + earlier))
	_, err := p.d.findDrive(p.ctx, earlier)
	p.wantKind(err, errs.NotExist)
}

func TestInterruptedCallsAreFinished(t *testing.T) {
	p := newPlugin(t)
	p.check(p.d.saveReceipt(p.ctx, "claim", new(receipt), 0))
	p.byHand("claim", 0)
	p.ok(p.CreateVolume(p.ctx, claim("claim", "drive")))
	p.wantCapacity("drive/claim", 16*mib)

	// The volume is still being created when the call is repeated.
	for creator, want := range map[string]codes.Code{"an operator": codes.AlreadyExists, Name: codes.OK} {
		v := &volumes.Volume{Format: 1, Ref: disk, UID: snapshotID(creator), Meta: volumes.Meta{CreatedBy: creator}, Phase: volumes.PhaseCreating}
		p.check(record.Put(p.ctx, p.d.Meta, diskID, v, new(uint64)))
		p.want(want, "")(p.CreateVolume(p.ctx, claim("disk", "volume")))
		if v, err := p.d.Volumes.Catalog.Get(p.ctx, disk); err != nil || (v.Phase == volumes.PhaseReady) != (want == codes.OK) {
			t.Fatalf("the volume of %s: %+v, %v", creator, v, err)
		}
		p.ok(p.d.Volumes.Catalog.Delete(p.ctx, disk, false))
	}

	s := &snapshot{ID: snapshotID("half"), Source: "drive/claim"}
	p.check(p.d.saveSnapshot(p.ctx, s))
	p.ok(p.d.Meta.Fork(p.ctx, "claim", s.fork().drive))
	p.want(codes.Aborted, "being created")(p.CreateVolume(p.ctx, copyOf(s.ID, "restored", "drive")))
	if list, err := p.ListSnapshots(p.ctx, &spec.ListSnapshotsRequest{}); err != nil || len(list.Entries) > 0 {
		t.Errorf("an unfinished snapshot is listed: %v, %v", list, err)
	}
	p.ok(p.snapshot("half", "drive/claim"))
	p.ok(p.CreateVolume(p.ctx, copyOf(s.ID, "restored", "drive")))
	p.ok(p.DeleteSnapshot(p.ctx, &spec.DeleteSnapshotRequest{SnapshotId: s.ID}))
	p.ok(p.delete("drive/claim"))
	p.ok(p.delete("drive/restored"))
	p.wantNoRecords()
}

func TestRefusedSnapshotsAndRestores(t *testing.T) {
	p := newPlugin(t)
	take := func(name, id string, parameters map[string]string) (*spec.CreateSnapshotResponse, error) {
		return p.CreateSnapshot(p.ctx, &spec.CreateSnapshotRequest{Name: name, SourceVolumeId: id, Parameters: parameters})
	}
	for _, tt := range []struct{ kind, prefix, other string }{{"drive", "drive/", "volume"}, {"volume", "volume/default/", "drive"}} {
		source, id := tt.prefix+"claim", snapshotID("one")
		p.want(codes.NotFound, "")(take("one", source, nil))
		p.want(codes.NotFound, "no snapshot")(p.CreateVolume(p.ctx, copyOf(id, "restored", tt.kind)))
		p.ok(p.CreateVolume(p.ctx, claim("claim", tt.kind)))
		p.want(codes.InvalidArgument, "required")(take("", source, nil))
		p.want(codes.InvalidArgument, "takes none")(take("one", source, map[string]string{"type": tt.kind}))
		for range 2 {
			p.ok(take("one", source, nil))
		}
		p.want(codes.AlreadyExists, "has that name")(take("one", tt.prefix+"other", nil))
		p.want(codes.InvalidArgument, "from each other")(p.CreateVolume(p.ctx, copyOf(id, "restored", tt.other)))
		p.want(codes.AlreadyExists, "not made from this source")(p.CreateVolume(p.ctx, copyOf(id, "claim", tt.kind)))
		restore := copyOf(id, "restored", tt.kind)
		restore.CapacityRange = &spec.CapacityRange{LimitBytes: 8 * mib}
		p.want(codes.OutOfRange, "the source has")(p.CreateVolume(p.ctx, restore))
		restore.CapacityRange = &spec.CapacityRange{RequiredBytes: 32 * mib}
		for range 2 { // the repeat no longer needs the snapshot
			p.ok(p.CreateVolume(p.ctx, restore))
			p.ok(p.DeleteSnapshot(p.ctx, &spec.DeleteSnapshotRequest{SnapshotId: id}))
		}
		p.wantCapacity(tt.prefix+"restored", 32*mib)
		p.want(codes.AlreadyExists, "not made from this source")(p.CreateVolume(p.ctx, claim("restored", tt.kind)))
		p.ok(p.delete(source))
		p.ok(p.delete(tt.prefix + "restored"))
	}

	// This one fails after its record is stored.
	v, err := p.d.Volumes.Catalog.Create(p.ctx, disk, volumes.Meta{CreatedBy: Name}, volumes.Spec{Size: 16 * mib}, nil)
	p.check(err)
	rec, _, err := record.Get(p.ctx, p.d.Meta, diskID)
	p.check(err)
	v.Status.RollingBack = "earlier"
	p.check(record.Put(p.ctx, p.d.Meta, diskID, v, &rec.Revision))
	p.want(codes.FailedPrecondition, "being rolled back")(take("one", diskID, nil))
	p.ok(p.delete(diskID))
	p.wantNoRecords()
}

func TestListSnapshots(t *testing.T) {
	p := newPlugin(t)
	for i := range 3 {
		p.ok(p.CreateVolume(p.ctx, claim(fmt.Sprint("claim-", i), "drive")))
		p.ok(p.snapshot(fmt.Sprint(i), fmt.Sprint("drive/claim-", i)))
	}
	list := func(r *spec.ListSnapshotsRequest, want int) (next string) {
		t.Helper()
		reply, err := p.ListSnapshots(p.ctx, r)
		if err != nil || len(reply.Entries) != want {
			t.Fatalf("%v: got %v, %v; want %d", r, reply, err, want)
		}
		return reply.NextToken
	}
	list(&spec.ListSnapshotsRequest{StartingToken: list(&spec.ListSnapshotsRequest{MaxEntries: 2}, 2)}, 1)
	list(&spec.ListSnapshotsRequest{SourceVolumeId: "drive/claim-1"}, 1)
	list(&spec.ListSnapshotsRequest{SnapshotId: snapshotID("1")}, 1)
	list(&spec.ListSnapshotsRequest{SnapshotId: snapshotID("1")[:4]}, 0)
	p.want(codes.Aborted, "starting_token")(p.ListSnapshots(p.ctx, &spec.ListSnapshotsRequest{StartingToken: "?"}))
	p.want(codes.InvalidArgument, "negative")(p.ListSnapshots(p.ctx, &spec.ListSnapshotsRequest{MaxEntries: -1}))
}
