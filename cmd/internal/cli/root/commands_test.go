package root

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/doctor"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/trust"
)

func withMemory(m *memory) cli.Deps {
	d := fakeDeps()
	d.Connect = func([]string, *trust.Key) (cli.Cluster, error) { return m, nil }
	return d
}

func TestDriveCommands(t *testing.T) {
	m := &memory{drives: map[string]admin.Drive{}, busy: "demo"}
	for _, step := range []struct {
		args string
		code int
		says string // on either stream
	}{
		{"drive list --json", cli.ExitDone, `{"drives":[]}`},
		{"drive create demo", cli.ExitDone, "created"},
		{"drive create demo", cli.ExitInUse, "demo"},
		{"drive create demo --if-not-exists --json", cli.ExitDone, `"created":false`},
		{"drive create other --if-not-exists --json", cli.ExitDone, `"created":true`},
		{"drive get nosuch", cli.ExitNotFound, "hint: `agentdrive drive list`"},
		{"drive get nosuch --json", cli.ExitNotFound, `"kind":"not_exist"`},
		{"drive get demo --json", cli.ExitDone, `{"name":"demo","id":1,"group":1,"bytes":0,"files":0,"max_bytes":0,"max_files":0}`},
		{"drive set demo --max-bytes 10GiB --max-files 500", cli.ExitDone, "drive demo: 0 B of 10.0 GiB in 0 of 500 files"},
		{"drive set demo --max-bytes none", cli.ExitDone, "drive demo: 0 B in 0 of 500 files"},
		{"drive set demo --max-bytes 5KB --json", cli.ExitDone, `"max_bytes":5000,"max_files":500}`},
		{"drive list", cli.ExitDone, "0 of 500"},
		{"drive set demo --max-files=0 --json", cli.ExitDone, `"max_bytes":5000,"max_files":0}`},
		{"drive set demo --erasure 4x2", cli.ExitUsage, "such as 4+2"},
		{"drive set demo --tier https://host/bucket", cli.ExitUsage, "s3://BUCKET/PREFIX"},
		{"drive set demo --erasure 4+2 --tier S3://bucket/a/ --cold-after 90m", cli.ExitDone, "4+2 after 90m, s3://bucket/a after 7d"},
		{"drive set demo --erasure NONE --tier none", cli.ExitDone, "copies only"},
		{"drive set nosuch --max-files 1", cli.ExitNotFound, "nosuch"},
		{"drive list", cli.ExitDone, "demo"},
		{"drive delete demo", cli.ExitInUse, "mounted"},
		{"drive delete --force demo", cli.ExitDone, "deleted"},
		{"drive delete demo", cli.ExitNotFound, ""},
	} {
		r := runApp(withMemory(m), []string{"AGENTDRIVE_SERVERS=localhost:1,localhost:2"}, strings.Fields(step.args)...)
		if r.code != step.code || !strings.Contains(r.out+r.err, step.says) {
			t.Errorf("%s: %v", step.args, r)
		}
	}
}

// The shape of `status --json`: keys are added, never renamed.
func TestStatusShape(t *testing.T) {
	m := &memory{status: admin.Status{
		Version: "v1", Serving: true, Degraded: []string{"chunkserver 2 is down"},
		Servers: []admin.Server{{
			Role: "metaserver", ID: 1, Pid: 7, Address: "a:1", State: admin.StateUp,
			Leader: true, Groups: []admin.Group{{ID: 1, Leader: true}},
		}},
		Drives: []admin.Drive{{Name: "demo", ID: 3, Group: 1, Bytes: 5, Files: 2}},
		Mounts: []admin.Mount{{Drive: "demo", Path: "/", Dir: "/m", Pid: 9, Session: 4, Mode: "rw", State: "mounted"}},
		Repair: admin.Repair{Blocks: 1, Bytes: 2},
	}}
	r := runApp(withMemory(m), nil, "status", "--json", "--servers", "localhost:1", "--data", t.TempDir())
	if r.code != cli.ExitDegraded || r.err != "" {
		t.Fatal(r)
	}
	var got map[string]any
	r.decode(t, &got)
	wantKeys(t, got, "version", "cluster", "healthy", "serving", "degraded", "servers", "drives", "mounts", "repair")
	first := func(key string) map[string]any { return got[key].([]any)[0].(map[string]any) }
	wantKeys(t, first("servers"), "role", "id", "pid", "address", "state", "leader", "groups")
	wantKeys(t, first("drives"), "name", "id", "group", "bytes", "files", "max_bytes", "max_files")
	wantKeys(t, first("mounts"), "drive", "path", "dir", "pid", "session", "mode", "state")
	wantKeys(t, got["repair"].(map[string]any), "blocks", "bytes")

	m.status = admin.Status{Healthy: true, Serving: true}
	r = runApp(withMemory(m), nil, "status", "--json", "--servers", "localhost:1", "--data", t.TempDir())
	if r.code != cli.ExitDone || strings.Contains(r.out, "null") {
		t.Errorf("empty lists must be []: %v", r)
	}
	for _, args := range []string{"status --wait", "status --wait --for serving --timeout 5s", "status"} {
		if r := runApp(withMemory(m), nil, append(strings.Fields(args), "--servers", "localhost:1", "--data", t.TempDir())...); r.code != cli.ExitDone {
			t.Errorf("%s: %v", args, r)
		}
	}
}

func wantKeys(t *testing.T, got map[string]any, want ...string) {
	t.Helper()
	for _, k := range want {
		if _, ok := got[k]; !ok {
			t.Errorf("key %q is missing in %v", k, got)
		}
	}
}

func TestStatusQuotesOddPaths(t *testing.T) {
	m := &memory{status: admin.Status{Healthy: true, Serving: true, Mounts: []admin.Mount{{Drive: "demo", Dir: "/a\n\x1b", Path: "/b\t"}}}}
	r := runApp(withMemory(m), nil, "status", "--servers", "localhost:1", "--data", t.TempDir())
	if !strings.Contains(r.out, `"/a\n\x1b"`) || !strings.Contains(r.out, `"/b\t"`) {
		t.Error(r)
	}
}

func TestStatusWaitTimesOut(t *testing.T) {
	m := &memory{status: admin.Status{Serving: true, Degraded: []string{"chunkserver 2 is down"}}}
	r := runApp(withMemory(m), nil, "status", "--wait", "--timeout", "50ms", "--servers", "localhost:1", "--data", t.TempDir())
	if r.code != cli.ExitUnavailable || !strings.Contains(r.err, "chunkserver 2 is down") {
		t.Fatal(r)
	}
	r = runApp(withMemory(m), nil, "status", "--wait", "--for", "serving", "--servers", "localhost:1", "--data", t.TempDir())
	if r.code != cli.ExitDone {
		t.Fatal(r)
	}
	// A last look that the end of the wait cuts off hides nothing.
	for _, cutOff := range []*admin.Status{nil, {Degraded: []string{"group 1 has no leader"}}} {
		m = &memory{status: m.status, looks: 1, cutOff: cutOff}
		r = runApp(withMemory(m), nil, "status", "--wait", "--timeout", "400ms", "--servers", "localhost:1", "--data", t.TempDir())
		if r.code != cli.ExitUnavailable || !strings.Contains(r.err, "chunkserver 2 is down") || strings.Contains(r.err, "no metaserver") {
			t.Fatal(r)
		}
	}
}

func TestStatusOfNothing(t *testing.T) {
	data := t.TempDir()
	r := runApp(fakeDeps(), nil, "status", "--data", data)
	if r.code != cli.ExitNotFound || !strings.Contains(r.err, "agentdrive up") {
		t.Fatal(r)
	}
	r = runApp(fakeDeps(), nil, "down", "--data", data, "--json")
	if r.code != cli.ExitDone || !strings.Contains(r.out, `"stopped":false`) {
		t.Fatal(r)
	}
	if names, err := os.ReadDir(data); len(names) != 0 || err != nil {
		t.Errorf("asking left traces: %v, %v", names, err)
	}
}

// program runs the test binary as agentdrive, in a process of its own.
func program(t *testing.T, args ...string) result {
	t.Helper()
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, cli.EnvPrefix) })
	cmd.Env = append(cmd.Env, anyPort...)
	var out, errOut strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &errOut
	err := cmd.Run()
	if _, ok := err.(*exec.ExitError); err != nil && !ok {
		t.Fatal(err)
	}
	return result{cmd.ProcessState.ExitCode(), out.String(), errOut.String()}
}

func mustRun(t *testing.T, args ...string) result {
	t.Helper()
	r := program(t, args...)
	if r.code != cli.ExitDone {
		t.Fatalf("%v: %v", args, r)
	}
	return r
}

func TestUpDetachedThenDown(t *testing.T) {
	data := filepath.Join(t.TempDir(), "new", "data")
	t.Cleanup(func() { program(t, "down", "--data", data) })
	if r := mustRun(t, "up", "--nodes", "3", "--detach", "--data", data); r.out != "ready\n" {
		t.Fatal(r)
	}
	r := mustRun(t, "up", "--detach", "--data", data)
	if r.out != "ready\n" || !strings.Contains(r.err, "already running") {
		t.Fatal("second up:", r)
	}
	r = runApp(withMemory(&memory{}), []string{"AGENTDRIVE_SERVERS=localhost:1"}, "drive", "list", "--data", data)
	if !strings.Contains(r.err, "using the servers in AGENTDRIVE_SERVERS") {
		t.Error("no warning that --data does not select the cluster:", r)
	}
	if r := program(t, "up", "--detach", "--nodes", "5", "--data", data, "--json"); r.code != cli.ExitRefused || !strings.Contains(r.err, "refused") {
		t.Fatal("other number of nodes:", r)
	}
	if r := program(t, "up", "--data", data); r.code != cli.ExitInUse || !strings.Contains(r.err, "agentdrive down") {
		t.Fatal("up in the foreground:", r)
	}
	var st admin.Status
	mustRun(t, "status", "--json", "--data", data).decode(t, &st)
	if !st.Healthy || len(st.Servers) != 6 {
		t.Fatalf("%+v", st)
	}
	for _, s := range st.Servers {
		if s.Pid == 0 || syscall.Kill(s.Pid, 0) != nil {
			t.Errorf("%+v does not run", s)
		}
	}
	if r := mustRun(t, "logs", "metaserver-2", "--data", data); !strings.Contains(r.out,
		"metaserver 2 of cluster "+st.Cluster) || !strings.Contains(r.out, "3 peers, 3 copies") {
		t.Error(r)
	}
	if r := mustRun(t, "logs", "--data", data); !strings.Contains(r.out, "==> chunkserver-3 <==") {
		t.Error(r)
	}
	if r := program(t, "logs", "nosuch", "--data", data); r.code != cli.ExitNotFound {
		t.Error(r)
	}
	if st.ControlPlane.State != plane.Up || st.ControlPlane.API == "" || st.Node.State != plane.Off || st.Sandboxes == nil {
		t.Errorf("%+v", st.State)
	}
	taken := program(t, "up", "--data", t.TempDir(), "--api", st.ControlPlane.API)
	if taken.code != cli.ExitInUse || !strings.Contains(taken.err, "--api "+st.ControlPlane.API) {
		t.Error("a taken port:", taken)
	}
	var env map[string]string
	mustRun(t, "env", "--data", data, "--json").decode(t, &env)
	if env["BL_API_URL"] != "http://"+st.ControlPlane.API+"/v0" || env["BL_API_KEY"] == "" {
		t.Errorf("%v", env)
	}
	if r := mustRun(t, "env", "--data", data); !strings.Contains(r.out, "export BL_API_KEY='"+env["BL_API_KEY"]+"'\n") {
		t.Error(r)
	}
	if r := mustRun(t, "down", "--data", data); r.out != "stopped\n" {
		t.Fatal(r)
	}
	for _, s := range st.Servers {
		if syscall.Kill(s.Pid, 0) == nil {
			t.Errorf("%s-%d outlived down", s.Role, s.ID)
		}
	}
	if r := mustRun(t, "down", "--data", data); r.out != "nothing was running\n" {
		t.Fatal(r)
	}
	r = program(t, "status", "--json", "--data", data)
	r.decode(t, &st)
	if r.code != cli.ExitUnavailable || st.Healthy || len(st.Servers) != 6 || st.Servers[0].State != admin.StateDown {
		t.Error("status after down:", r)
	}
}

func TestUpEmbeddedInForeground(t *testing.T) {
	data := t.TempDir()
	cmd := exec.Command(os.Args[0], "up", "--data", data, "--json")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Process.Kill()
	var ready struct {
		Ready         bool
		Nodes, Copies int
	}
	if err := json.NewDecoder(out).Decode(&ready); err != nil || !ready.Ready || ready.Nodes != 1 || ready.Copies != 1 {
		t.Fatalf("%+v, %v", ready, err)
	}
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal("stopped by a signal:", err)
	}
}

// A start that fails in the background is explained in the foreground.
func TestDetachedStartFails(t *testing.T) {
	data := t.TempDir()
	dir := filepath.Join(data, "chunkserver-1")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	lock, err := lockOf(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	r := program(t, "up", "--detach", "--data", data, "--json")
	var e cli.ErrorJSON
	(result{out: r.err}).decode(t, &e)
	if r.code != cli.ExitInUse || e.Kind != "locked" || !strings.Contains(e.Error, "chunkserver-1") {
		t.Fatal(r)
	}
}

func TestMountReportsTheDaemonsError(t *testing.T) {
	data, dir := t.TempDir(), filepath.Join(t.TempDir(), "m")
	r := program(t, "mount", "nosuch", dir, "--data", data, "--servers", "127.0.0.1:1", "--json")
	var e cli.ErrorJSON
	(result{out: r.err}).decode(t, &e)
	if r.code != cli.ExitNotFound || e.Hint != "create it" {
		t.Fatal(r)
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Error("the new directory was left:", err)
	}
	if r := program(t, "mount", "demo", filepath.Dir(data), "--data", data, "--servers", "127.0.0.1:1"); r.code != cli.ExitRefused {
		t.Error("a mount over the data directory:", r)
	}
	if r := program(t, "umount", dir, "--data", data); r.code != cli.ExitNotFound {
		t.Error(r)
	}
	if r := program(t, "sync", dir, "--data", data); r.code != cli.ExitNotFound {
		t.Error(r)
	}
}

func TestServerRefusal(t *testing.T) {
	data := t.TempDir()
	lock, err := lockOf(data)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	r := runApp(fakeDeps(), nil, "metaserver", "--data", data, "--listen", "127.0.0.1:0", "--id", "1", "--peers", "1=127.0.0.1:1")
	if r.code != cli.ExitInUse {
		t.Fatal(r)
	}
}

func TestVersionAndDoctor(t *testing.T) {
	var v map[string]string
	runApp(fakeDeps(), nil, "version", "--json").decode(t, &v)
	if v["version"] != "test" || v["go"] == "" {
		t.Error(v)
	}
	r := runApp(fakeDeps(), nil, "doctor", "--json", "--data", t.TempDir())
	var report doctor.Report
	r.decode(t, &report)
	if (report.Missing() > 0) != (r.code != cli.ExitDone) || len(report.Features) != 4 {
		t.Error(r)
	}
	if r := runApp(fakeDeps(), nil, "doctor", "--data", t.TempDir()); !strings.Contains(r.out, "INC_EPOCH") || !strings.Contains(r.out, "no cluster in") {
		t.Error(r)
	}
}

// Users of a sandbox set what variables they like, and we hand some over.
func TestGuestTakesAnyEnvironment(t *testing.T) {
	cmd := exec.Command(os.Args[0], "guest")
	cmd.Env = []string{"AGENTDRIVE_IMAGE=x", "AGENTDRIVE_JSON=maybe"}
	out, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "no listening socket") {
		t.Errorf("%v: %s", err, out)
	}
}
