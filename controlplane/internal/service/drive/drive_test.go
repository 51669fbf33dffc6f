package drive

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// servers are a Cluster in memory.
type servers struct {
	mu     sync.Mutex // guards all
	drives map[string]meta.DriveInfo
	last   meta.DriveID
	down   error  // what every call answers, if set
	lost   string // the name of a drive whose files are gone
}

func (s *servers) Find(_ context.Context, name string) (meta.DriveInfo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	d, ok := s.drives[name]
	if !ok && s.down == nil {
		return d, errs.E("", errs.NotExist, name, nil)
	} else if name == s.lost {
		return d, errs.E("", errs.Corrupt, "the drive is lost", nil)
	}
	return d, s.down
}

func (s *servers) Ensure(_ context.Context, name string) (meta.DriveInfo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.drives[name]; !ok && s.down == nil {
		s.last++
		s.drives[name] = meta.DriveInfo{ID: s.last, Name: name, Group: 1}
	}
	return s.drives[name], s.down
}

func (s *servers) List(context.Context) ([]meta.DriveInfo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []meta.DriveInfo
	for _, d := range s.drives {
		list = append(list, d)
	}
	return list, s.down
}

func (s *servers) Delete(_ context.Context, name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.drives[name]; !ok {
		return errs.E("", errs.NotExist, name, nil)
	}
	delete(s.drives, name)
	return s.down
}

// tokens gives out readable tokens and remembers what was revoked.
type tokens struct {
	mu      sync.Mutex // guards the fields below
	revoked []string
	live    [][]string // of each call of Retire
}

// taken returns what was revoked since the last call.
func (k *tokens) taken() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	out := k.revoked
	k.revoked = nil
	return out
}

func (k *tokens) Issue(d meta.DriveInfo, path string, mode meta.MountMode, bearer string) (string, error) {
	return strings.Join([]string{d.Name, path, mode.String(), bearer}, " "), nil
}

func (k *tokens) Revoke(_ context.Context, d meta.DriveInfo, bearer string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.revoked = append(k.revoked, d.Name+" "+bearer)
	return nil
}

func (k *tokens) Retire(_ context.Context, _ meta.DriveInfo, _ time.Time, live []string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.live = append(k.live, live)
	return errs.E("", errs.Version, "as from an older server, which must not fail the change", nil)
}

// running are Workloads.
type running []Workload

func (r running) Running(context.Context, string) ([]Workload, error) { return r, nil }

func (r running) Find(_ context.Context, s node.Spec) (Workload, error) {
	for _, w := range r {
		if w.ID == s.ID {
			return w, nil
		}
	}
	return Workload{}, errs.E("", errs.NotExist, s.ID, nil)
}

type fixture struct {
	*Service
	t       *testing.T
	cluster *servers
	tokens  *tokens

	directory *identity.Directory
}

func setup(t *testing.T, w ...Workload) *fixture {
	regions, err := region.Parse("local=us-was-1,lab")
	if err != nil {
		t.Fatal(err)
	}
	f := &fixture{t: t, cluster: &servers{drives: map[string]meta.DriveInfo{}}, tokens: &tokens{}}
	records := kernel.NewMemory()
	if f.directory, err = identity.Open(t.Context(), records); err != nil {
		t.Fatal(err)
	}
	f.Service = &Service{
		Drives: kernel.NewCollection[Stored, State](records, "drive"), Issuer: f.directory,
		Cluster: f.cluster, Regions: regions, Workspace: "default", Tokens: f.tokens, Workloads: running(w),
	}
	reconcile(t, f.Service)
	return f
}

// reconcile runs the reconciler until the test ends.
func reconcile(t *testing.T, s *Service) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		(&kernel.Loop[Stored, State]{Resources: s.Drives, Reconciler: s}).Run(ctx)
	}()
	t.Cleanup(func() { cancel(); <-ended })
}

func (f *fixture) call(do func(context.Context, *api.Request) (any, error), workspace, name string, body *Drive) (Drive, error) {
	out, err := do(context.Background(), &api.Request{
		Principal: identity.Principal{ID: "u1"}, Workspace: workspace, Path: map[string]string{"driveName": name}, Body: body,
	})
	d, _ := out.(Drive)
	return d, err
}

func drive(name string, rules ...Permission) *Drive {
	d := &Drive{}
	d.Metadata.Name, d.Spec.Permissions = name, rules
	return d
}

func TestLife(t *testing.T) {
	f := setup(t)
	in := drive("d1")
	in.Metadata.Labels, in.Spec.Region = map[string]string{"env": "dev"}, "us-was-1"
	out, err := f.call(f.create, "default", "", in)
	if err != nil || out.Spec.Region != "us-was-1" || out.Metadata.DisplayName != "d1" || out.Metadata.Labels["env"] != "dev" {
		t.Fatalf("%+v %v", out, err)
	}
	var problem *api.Problem
	if _, err := f.call(f.create, "default", "", in); !errors.As(err, &problem) || problem.Status != 409 {
		t.Errorf("a second one: %v", err)
	}
	// The same name in another workspace is another drive.
	if _, err := f.call(f.create, "team", "", drive("d1")); err != nil {
		t.Fatal(err)
	}
	if _, err := f.call(f.delete, "default", "d1", nil); err != nil {
		t.Fatal(err)
	}
	if _, err := f.call(f.read, "default", "d1", nil); !errs.Is(err, errs.NotExist) {
		t.Errorf("after the deletion: %v", err)
	}
	if _, err := f.call(f.read, "team", "d1", nil); err != nil {
		t.Error(err)
	}
	if _, err := f.call(f.delete, "default", "d1", nil); !errs.Is(err, errs.NotExist) {
		t.Errorf("a second deletion: %v", err)
	}
}

func TestTheClusterDecidesWhatExists(t *testing.T) {
	f := setup(t)
	ctx := context.Background()
	if _, err := f.cluster.Ensure(ctx, "by-hand"); err != nil {
		t.Fatal(err)
	}
	out, err := f.call(f.read, "default", "by-hand", nil)
	if err != nil || out.Spec.Region != "local" {
		t.Fatalf("%+v %v", out, err)
	}
	rules := drive("by-hand", Permission{Labels: map[string]string{"a": "b"}})
	if _, err := f.call(f.update, "default", "by-hand", rules); err != nil {
		t.Fatal(err)
	}
	// Deleted and made again with other tools, it has nothing of the old one.
	if err := f.cluster.Delete(ctx, "by-hand"); err != nil {
		t.Fatal(err)
	}
	if _, err := f.cluster.Ensure(ctx, "by-hand"); err != nil {
		t.Fatal(err)
	}
	if err := f.sync(ctx, "default", ""); err != nil {
		t.Fatal(err)
	}
	if r, err := f.Drives.Get(ctx, "default", "by-hand"); err != nil || len(r.Spec.Permissions) != 0 || r.Status.Drive != 2 {
		t.Errorf("%+v %v", r, err)
	}
	if err := f.cluster.Delete(ctx, "by-hand"); err != nil {
		t.Fatal(err)
	}
	if _, err := f.call(f.read, "default", "by-hand", nil); !errs.Is(err, errs.NotExist) {
		t.Errorf("deleted with other tools: %v", err)
	}
	if _, err := f.call(f.read, "team", "by-hand", nil); !errs.Is(err, errs.NotExist) {
		t.Errorf("seen in another workspace: %v", err)
	}
}

func TestInterruptedCreation(t *testing.T) {
	f := setup(t)
	r := &resource{Workspace: "default", Name: "d1"}
	r.Spec = Stored{Region: "local", Permissions: []Permission{{Mode: modeRead, Path: "/"}}}
	if err := f.Drives.Create(context.Background(), r); err != nil { // and here the process ended
		t.Fatal(err)
	}
	out, err := f.call(f.read, "default", "d1", nil)
	if err != nil || len(out.Spec.Permissions) != 1 || len(f.cluster.drives) != 1 {
		t.Errorf("%+v %v", out, err)
	}
}

func TestRefusals(t *testing.T) {
	f := setup(t)
	elsewhere := drive("a")
	elsewhere.Spec.Region = "mars"
	for what, in := range map[string]*Drive{
		"no name":    drive(""),
		"name":       drive("a--b"),
		"region":     elsewhere,
		"four rules": drive("a", Permission{}, Permission{}, Permission{}, Permission{}),
		"mode":       drive("a", Permission{Mode: "write"}),
		"both":       drive("a", Permission{Mode: modeReadWrite, Append: true}),
		"way up":     drive("a", Permission{Path: "/a/../b"}),
		"no root":    drive("a", Permission{Path: "a"}),
		"label":      drive("a", Permission{Labels: map[string]string{"": "x"}}),
	} {
		if _, err := f.call(f.create, "default", "", in); !errs.Is(err, errs.Invalid) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if len(f.cluster.drives) != 0 {
		t.Errorf("%v", f.cluster.drives)
	}
	f.cluster.down = errs.E("", errs.Unavailable, "", nil)
	if _, err := f.call(f.create, "default", "", drive("a")); !errs.Is(err, errs.Unavailable) {
		t.Errorf("without servers: %v", err)
	}
}

func workload(name, where string, labels ...string) Workload {
	w := Workload{ID: name + "-1", Workspace: "default", Type: "sandbox", Name: name, Region: where, Labels: map[string]string{}}
	for _, l := range labels {
		k, v, _ := strings.Cut(l, "=")
		w.Labels[k] = v
	}
	return w
}

func TestGrant(t *testing.T) {
	writer := workload("w", "us-was-1", "role=writer", "env=dev")
	half, auditor := workload("half", "local", "role=writer"), workload("auditor", "local")
	reporter := workload("reporter", "local")
	any, far := workload("any", "local"), workload("far", "lab")
	f := setup(t, writer, half, auditor, reporter, any, far)
	for _, in := range []*Drive{
		drive("open"),
		drive("ruled",
			Permission{Labels: map[string]string{"role": "writer", "env": "dev"}, Path: "/out/"},
			Permission{Labels: map[string]string{"blaxel-name": "auditor"}, Mode: modeRead},
			Permission{Labels: map[string]string{"blaxel-name": "reporter"}, Append: true, Path: "/log"}),
	} {
		if _, err := f.call(f.create, "default", "", in); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		w           Workload
		drive, path string
		token       string // "": denied
	}{
		{any, "open", "/x", "open / rw any-1"},
		{far, "open", "/", ""},
		{any, "ruled", "/", ""},
		{half, "ruled", "/out", ""},
		{writer, "ruled", "/out", "ruled /out rw w-1"},
		{writer, "ruled", "/out/a", "ruled /out rw w-1"},
		{writer, "ruled", "/outer", ""},
		{writer, "ruled", "/", ""},
		{auditor, "ruled", "/out", "ruled / ro auditor-1"},
		{reporter, "ruled", "/log", "ruled /log append reporter-1"},
	} {
		g, err := f.Grant(context.Background(), node.Spec{ID: c.w.ID}, node.DriveMount{Drive: c.drive, DrivePath: c.path})
		if c.token == "" {
			if !errs.Is(err, errs.Access) || !strings.Contains(err.Error(), "denied") {
				t.Errorf("%s on %s%s: %+v %v", c.w.Name, c.drive, c.path, g, err)
			}
			continue
		}
		if err != nil || g.Token != c.token || g.Drive != c.drive || !strings.Contains(c.token, " "+g.Mode.String()+" ") {
			t.Errorf("%s on %s%s: %+v %v", c.w.Name, c.drive, c.path, g, err)
		}
	}
	if _, err := f.Grant(context.Background(), node.Spec{ID: writer.ID}, node.DriveMount{Drive: "none", DrivePath: "/"}); !errs.Is(err, errs.NotExist) {
		t.Errorf("no such drive: %v", err)
	}
}

func TestLessIsTakenBack(t *testing.T) {
	a, b := workload("a", "local", "team=x"), workload("b", "local")
	f := setup(t, a, b)
	if _, err := f.call(f.create, "default", "", drive("d")); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		rules []Permission
		want  []string
	}{
		{[]Permission{{Labels: map[string]string{"team": "x"}}}, []string{"d b-1"}},
		{[]Permission{{Path: "/"}}, nil},
		{[]Permission{{Labels: map[string]string{"team": "x"}, Path: "/x"}, {}}, []string{"d a-1"}},
		{[]Permission{{Path: "/x"}}, []string{"d b-1"}},
		{[]Permission{{Path: "/x", Append: true}}, []string{"d a-1", "d b-1"}},
		{[]Permission{{Path: "/x", Mode: modeRead}}, []string{"d a-1", "d b-1"}},
		{[]Permission{}, nil},
	} {
		if _, err := f.call(f.update, "default", "d", drive("d", step.rules...)); err != nil {
			t.Fatal(err)
		}
		if got := f.tokens.taken(); !reflect.DeepEqual(got, step.want) {
			t.Errorf("%+v: revoked %v, not %v", step.rules, got, step.want)
		}
	}
	if _, err := f.call(f.update, "default", "d", drive("d", Permission{Labels: map[string]string{"team": "x"}})); err != nil {
		t.Fatal(err)
	}
	f.tokens.taken()
	err := f.Relabeled(context.Background(), workload("a", "local", "team=y"), a.Labels)
	if got := f.tokens.taken(); err != nil || len(got) != 1 {
		t.Errorf("other labels: %v %v", got, err)
	}
	if live := f.tokens.live; len(live) == 0 || len(live[0]) != len(f.Workloads.(running)) {
		t.Errorf("pruning must spare all running workloads: %v", live)
	}
}

func TestPruneOnGrant(t *testing.T) {
	a := workload("a", "local")
	f := setup(t, a)
	f.PruneOnGrant = true
	if _, err := f.call(f.create, "default", "", drive("d")); err != nil {
		t.Fatal(err)
	}
	if _, err := f.Grant(t.Context(), node.Spec{ID: a.ID}, node.DriveMount{Drive: "d"}); err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(f.tokens.live, [][]string{{a.ID}}) {
		t.Errorf("pruning has spared %v", f.tokens.live)
	}
}

func TestClusterNames(t *testing.T) {
	s := &Service{Workspace: "default"}
	long := strings.Repeat("a", 49)
	seen := map[string]string{}
	for _, c := range [][2]string{{"default", "x"}, {"ws", "x"}, {"ws-x", "x"}, {"ws", "x-x"}, {long, long}, {long, long[:48] + "b"}, {"default", long}} {
		name := s.ClusterName(c[0], c[1])
		if len(name) > longest || seen[name] != "" {
			t.Errorf("%v is %s, as is %s", c, name, seen[name])
		}
		seen[name] = c[0] + "/" + c[1]
	}
	if s.ClusterName("default", "x") != "x" || s.ClusterName("ws", "x") != "ws--x" {
		t.Error("names are not what people expect")
	}
}

func TestDrivesCreatedInTheClusterAreListed(t *testing.T) {
	f := setup(t)
	want := map[string]string{"default": strings.Repeat("a", longest), "team": "x"}
	for workspace, name := range want {
		if _, err := f.cluster.Ensure(t.Context(), f.ClusterName(workspace, name)); err != nil {
			t.Fatal(err)
		}
	}
	for workspace, name := range want {
		if err := f.sync(t.Context(), workspace, ""); err != nil {
			t.Fatal(err)
		}
		page, err := f.Drives.List(t.Context(), workspace, kernel.Query{Limit: 10}, nil)
		if err != nil || len(page.Items) != 1 || page.Items[0].Name != name {
			t.Errorf("workspace %s: %+v, %v", workspace, page.Items, err)
		}
	}
}

func TestDoubleHyphenNamesBelongToOneWorkspace(t *testing.T) {
	f, ctx := setup(t), t.Context()
	workspaces := []string{"default", "team"}
	f.FindWorkspace = func(_ context.Context, name string) error {
		if slices.Contains(workspaces, name) {
			return nil
		}
		return missing(name)
	}
	long := strings.Repeat("a", longest)
	for _, c := range []struct {
		workspace, name string
		visible         bool
	}{
		{"default", "my--data", true}, {"default", "default--x", true}, {"default", "team--a--b", true},
		{"default", "team--x", false}, {"team", "x", true}, {"team", "a--b", false},
		{"team", long, true}, {"default", f.ClusterName("team", long), false},
		{"default", meta.HiddenDrive(kernel.NewUID()), false},
		{"my", "data", false}, {"default", "my--data", true}, // a later workspace does not get it
	} {
		workspaces = append(workspaces, c.workspace)
		if _, err := f.cluster.Ensure(ctx, f.ClusterName(c.workspace, c.name)); err != nil {
			t.Fatal(err)
		}
		if _, err := f.get(ctx, c.workspace, c.name); (err == nil) != c.visible {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if err := f.checkFreeName(ctx, "my", "data"); !errs.Is(err, errs.Invalid) {
		t.Errorf("creating another workspace's drive: %v", err)
	}
}

func TestLostDriveCanBeDeleted(t *testing.T) {
	f := setup(t)
	f.cluster.drives["lost"], f.cluster.lost = meta.DriveInfo{ID: 9, Name: "lost", Group: 1}, "lost"
	if err := f.sync(t.Context(), f.Workspace, ""); err != nil {
		t.Errorf("a listing fails: %v", err)
	}
	if _, err := f.call(f.delete, f.Workspace, "lost", nil); err != nil || len(f.cluster.drives) > 0 {
		t.Errorf("the deletion leaves %v: %v", f.cluster.drives, err)
	}
}
