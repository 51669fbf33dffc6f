package csi

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"

	spec "github.com/container-storage-interface/spec/lib/go/csi"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

// fixture is a controller with a metadata server and an API server in this process.
type fixture struct {
	*testing.T
	d *driver

	mu     sync.Mutex
	pvs    map[string]json.RawMessage
	down   bool   // the API server fails
	onList func() // runs before the API server lists the PersistentVolumes
}

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	f := &fixture{T: t, pvs: map[string]json.RawMessage{}}
	network, key, log := memnet.New(), trust.New(), slog.New(slog.DiscardHandler)
	servertest.Serve(t, network.Host("meta"), servers[0], [16]byte{1}, key)
	client, err := metaclient.New(metaclient.Config{Servers: servers, Network: network.Host("csi"), Key: key})
	f.check(err)
	t.Cleanup(func() { client.Close() })
	catalog, err := volumes.NewCatalog(volumes.Config{Servers: servers, Network: network.Host("csi"), Key: key, Log: log})
	f.check(err)
	t.Cleanup(func() { catalog.Close() })
	api := httptest.NewServer(f)
	t.Cleanup(api.Close)
	f.d = &driver{Config: Config{Meta: client, Volumes: &attach.Host{Catalog: catalog}, Log: log}, kubernetes: &kubernetes{api.Client(), api.URL}}
	return f
}

func (f *fixture) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.down || r.URL.Path != "/api/v1/persistentvolumes" {
		http.Error(w, "{}", http.StatusForbidden)
		return
	}
	if f.onList != nil {
		f.onList()
	}
	var items []json.RawMessage
	for _, pv := range f.pvs {
		items = append(items, pv)
	}
	json.NewEncoder(w).Encode(map[string][]json.RawMessage{"items": items})
}

func (f *fixture) setPV(name, handle, path, policy, phase string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pvs[name] = fmt.Appendf(nil, `{"metadata": {"name": %q}, "spec": {"persistentVolumeReclaimPolicy": %q,
		"csi": {"driver": %q, "volumeHandle": %q, "volumeAttributes": {"drivePath": %q}}}, "status": {"phase": %q}}`, name, policy, Name, handle, path, phase)
}

func (f *fixture) setDown(down bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.down = down
}

func (f *fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) wantKind(err error, kind errs.Kind) {
	f.Helper()
	if !errs.Is(err, kind) {
		f.Fatalf("got %v, want %v", err, kind)
	}
}

// copyOf returns a claim that starts from a volume ID, a snapshot ID or "".
func copyOf(from, name, kind string) *spec.CreateVolumeRequest {
	req := claim(name, kind)
	if snapshotIDForm.MatchString(from) {
		req.VolumeContentSource = &spec.VolumeContentSource{
			Type: &spec.VolumeContentSource_Snapshot{Snapshot: &spec.VolumeContentSource_SnapshotSource{SnapshotId: from}},
		}
	} else if from != "" {
		req.VolumeContentSource = &spec.VolumeContentSource{
			Type: &spec.VolumeContentSource_Volume{Volume: &spec.VolumeContentSource_VolumeSource{VolumeId: from}},
		}
	}
	return req
}

// create makes a claim without a capacity.
func (f *fixture) create(name, kind, path, from string) (*spec.Volume, error) {
	req := copyOf(from, name, kind)
	req.CapacityRange = nil
	if path != "" {
		req.Parameters["drivePath"] = path
	}
	reply, err := f.d.CreateVolume(f.Context(), req)
	return reply.GetVolume(), err
}

// wantPath creates a drive twice, as after a lost reply.
func (f *fixture) wantPath(name, class, from, want string) {
	f.Helper()
	for range 2 {
		v, err := f.create(name, "drive", class, from)
		f.check(err)
		if got := v.VolumeContext["drivePath"]; got != want {
			f.Fatalf("%s has the drivePath %q, want %q", name, got, want)
		}
	}
}

func (f *fixture) snapshot(name, id string) (string, error) {
	reply, err := f.d.CreateSnapshot(f.Context(), &spec.CreateSnapshotRequest{Name: name, SourceVolumeId: id})
	return reply.GetSnapshot().GetSnapshotId(), err
}

func (f *fixture) remove(id string) error {
	_, err := f.d.DeleteVolume(f.Context(), &spec.DeleteVolumeRequest{VolumeId: id})
	return err
}

func TestDeletionSparesADriveThatTakesTheName(t *testing.T) {
	f := newFixture(t)
	f.wantPath("claim", "/a", "", "/a")
	f.mu.Lock()
	f.onList = func() {
		deleted := f.d.Meta.DeleteDrive(f.Context(), meta.DriveCall{Name: "claim"})
		if _, err := f.d.Meta.CreateDrive(f.Context(), "claim"); deleted != nil || err != nil {
			f.Error(deleted, err)
		}
	}
	f.mu.Unlock()
	f.check(f.remove("drive/claim"))
	_, err := f.d.findDrive(f.Context(), "claim")
	f.check(err)
}

func TestCopiesKeepTheSubtree(t *testing.T) {
	f := newFixture(t)
	f.wantPath("claim", "/a", "", "/a")
	id, err := f.snapshot("snapshot", "drive/claim")
	f.check(err)
	f.wantPath("clone", "", "drive/claim", "/a")
	f.wantPath("second", "/", "drive/clone", "/a")
	f.wantPath("deeper", "/a/b", "drive/claim", "/a/b")
	_, err = f.create("beside", "drive", "/ab", "drive/claim")
	f.wantKind(err, errs.Invalid)
	f.check(f.remove("drive/claim"))
	f.wantPath("restored", "", id, "/a")

	f.wantPath("whole", "", "", "")
	f.setPV("by-hand", "drive/whole", "/a", "Retain", "Bound")
	_, err = f.create("ambiguous", "drive", "", "drive/whole")
	f.wantKind(err, errs.Refused)
}

func TestCopiesOfHandWrittenVolumes(t *testing.T) {
	f := newFixture(t)
	f.check(f.d.Meta.Leader(t.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: "work"}, new(meta.DriveInfo)))
	f.setPV("all", "drive/work#all", "", "Retain", "Bound")
	f.setPV("datasets", "drive/work#datasets", "/datasets", "Retain", "Bound")
	f.setPV("plain", "drive/work", "/datasets", "Retain", "Bound")
	f.wantPath("whole", "", "drive/work#all", "")
	for _, id := range []string{"drive/work#datasets", "drive/work", "drive/work#unknown"} {
		_, err := f.create("copy", "drive", "", id)
		f.wantKind(err, errs.Refused)
		_, err = f.snapshot("snapshot", id)
		f.wantKind(err, errs.Refused)
	}

	// The snapshots of earlier drivers have no path.
	old := func(source string) string {
		s := &snapshot{ID: snapshotID(source), Source: source, Ready: true}
		_, err := f.d.Meta.Fork(t.Context(), "work", s.fork().drive)
		f.check(err)
		f.check(f.d.saveSnapshot(t.Context(), s))
		return s.ID
	}
	_, err := f.create("copy", "drive", "", old("drive/work#datasets"))
	f.wantKind(err, errs.Refused)
	f.wantPath("restored", "", old("drive/work#all"), "")
	f.wantPath("orphan", "", old("drive/pvc-00000000-0000-4000-8000-000000000001"), "")
}

func TestDeleteNeedsEveryPersistentVolume(t *testing.T) {
	f := newFixture(t)
	for _, kind := range []string{"drive", "volume"} {
		v, err := f.create("claim", kind, "", "")
		f.check(err)
		f.setPV("copy", v.VolumeId, "", "Delete", "Released")
		for _, original := range [][2]string{{"Delete", "Bound"}, {"Delete", "Available"}, {"Retain", "Released"}} {
			f.setPV("original", v.VolumeId, "", original[0], original[1])
			f.wantKind(f.remove(v.VolumeId), errs.Refused)
		}
		f.setPV("original", v.VolumeId, "", "Delete", "Released")
		f.setDown(true)
		f.wantKind(f.remove(v.VolumeId), errs.Unavailable)
		f.setDown(false)
		_, err = f.d.find(t.Context(), v.VolumeId)
		f.check(err)
		f.check(f.remove(v.VolumeId))
		_, err = f.d.find(t.Context(), v.VolumeId)
		f.wantKind(err, errs.NotExist)
	}
}

func TestReadySnapshotsCanBeRestored(t *testing.T) {
	need.Time(t)
	f := newFixture(t)
	for _, kind := range []string{"drive", "volume"} {
		var generations []string
		for from := ""; len(generations) < meta.MaxForkDepth; {
			v, err := f.create(fmt.Sprint("generation-", len(generations)), kind, "", from)
			f.check(err)
			from, generations = v.VolumeId, append(generations, v.VolumeId)
		}
		id, err := f.snapshot(kind, generations[meta.MaxForkDepth-1])
		f.check(err)
		_, err = f.create("restored", kind, "", id)
		f.check(err)
	}
	for version, deepest := range map[meta.ClusterVersion]int{meta.ClusterV4: 30, meta.ClusterV5: 9998} {
		f.check(checkDepth(target{drive: "d"}, deepest, version))
		err := checkDepth(target{drive: "d"}, deepest+1, version)
		f.wantKind(err, errs.TooBig)
	}
}
