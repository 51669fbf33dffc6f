package clients

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

type named struct{ Name, Status string }

func has(list []named, name string) bool {
	return slices.ContainsFunc(list, func(n named) bool { return n.Name == name })
}

// listSandboxes includes the sandboxes of parallel cases, so callers must compare whole names.
func listSandboxes(t *testing.T, c *cluster.Cluster) []named {
	t.Helper()
	return read[struct{ Sandboxes []named }](t, c, "sandbox", "list").Sandboxes
}

// commands uses sandboxes as scripts do, by the command line of this project.
func commands(t *testing.T, c *cluster.Cluster) {
	do(t, c, "drive", "create", "cmdline")
	create := []string{"sandbox", "create", "cmdline", "--memory", "512", "--env", "WHO=me", "--drive", "cmdline=/mnt/all", "--drive", "cmdline/sub=/mnt/sub"}
	do(t, c, create...)
	if r := c.Run(create...); r.Code == 0 {
		t.Errorf("a second one of that name: %v", r)
	}
	do(t, c, append(create, "--if-not-exists")...)
	if list := listSandboxes(t, c); !slices.Contains(list, named{"cmdline", "DEPLOYED"}) {
		t.Errorf("sandboxes: %v", list)
	}

	r := c.Run("sandbox", "exec", "cmdline", "--dir", "/mnt/sub", "--", "sh", "-c", `echo "$WHO" >f; cat /mnt/all/sub/f; echo bad >&2; exit 3`)
	if r.Code != 3 || r.Stdout != "me\n" || r.Stderr != "bad\n" {
		t.Error(r)
	}

	const roundTrip = `head -c 12M /dev/urandom >in && "$0" sandbox exec cmdline --data "$1" cat <in | cmp - in`
	if r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, nil, "sh", "-c", roundTrip, c.Bin(), c.Data); r.Code != 0 {
		t.Error(r)
	}

	wantOutput(t, c, "cmdline", `source /dev/null; [[ -d /usr/share/man/man1 ]] && echo ÉCOLE | grep -ci école`, "1")
	if got := do(t, c, "sandbox", "exec", "cmdline", "--user", "nobody", "id -un"); strings.TrimSpace(got) != "nobody" {
		t.Errorf("--user: %q", got)
	}
	const endClient = `"$0" sandbox exec cmdline --data "$1" 'timeout 999 sleep 998 & yes' | head -n 1
		timeout --foreground 3 "$0" sandbox exec cmdline --data "$1" 'trap "" TERM; sleep 997'`
	cluster.Exec(t.Context(), t.TempDir(), casesLimit, nil, "sh", "-c", endClient, c.Bin(), c.Data)
	wantOutput(t, c, "cmdline", `pgrep -a '^(sleep|yes|timeout)$' || echo none`, "none")

	do(t, c, "sandbox", "delete", "cmdline")
	if list := listSandboxes(t, c); has(list, "cmdline") {
		t.Errorf("still there: %v", list)
	}
}

// hostCommands covers the commands that show the images, sandboxes and S3 endpoint of their own host.
func hostCommands(t *testing.T, c *cluster.Cluster) {
	images := read[struct{ Images []named }](t, c, "image", "list").Images
	for _, name := range []string{"blaxel/base-image:latest", "blaxel/py-app:latest", "blaxel/node:latest"} {
		if !has(images, name) {
			t.Errorf("image %s lacks: %v", name, images)
		}
	}

	do(t, c, "drive", "create", "shown")
	do(t, c, "sandbox", "create", "shown", "--memory", "256", "--drive", "shown=/mnt/all", "--drive", "shown/sub=/mnt/sub")
	st := read[cluster.Status](t, c, "status")
	if st.ControlPlane.State != "up" || st.ControlPlane.Pid == 0 || st.Node.State != "up" {
		t.Errorf("control plane %+v, node %+v", st.ControlPlane, st.Node)
	}
	i := slices.IndexFunc(st.Sandboxes, func(s cluster.Sandbox) bool { return s.Name == "shown" })
	if i < 0 {
		t.Fatalf("status lists no such sandbox: %+v", st.Sandboxes)
	}
	want := cluster.Sandbox{Name: "shown", State: "running", Isolation: "container", Drives: []cluster.SandboxDrive{
		{Drive: "shown", Path: "/", Mount: "/mnt/all", Mode: "rw"}, {Drive: "shown", Path: "/sub", Mount: "/mnt/sub", Mode: "rw"},
	}}
	if got := st.Sandboxes[i]; !reflect.DeepEqual(got, want) {
		t.Errorf("status has %+v, not %+v", got, want)
	}
	do(t, c, "sandbox", "delete", "shown")

	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	var drive struct{ State struct{ S3URL string } }
	b.ask("GET", b.env["BL_API_URL"]+"/drives/shown", "", &drive)
	if got := read[struct{ Endpoint string }](t, c, "drive", "s3-key", "shown").Endpoint; got+"/shown" != drive.State.S3URL {
		t.Errorf("s3-key names %s, and the API %s", got, drive.State.S3URL)
	}
}

// kill ends the control plane with SIGKILL while a program in a sandbox writes
// to a drive.
func (p installation) kill(t *testing.T, c *cluster.Cluster) {
	const (
		writer = `while echo line >>/mnt/kept/lines; do sleep 0.02; done >/dev/null 2>&1 & echo $!`
		goesOn = `n=$(wc -l </mnt/kept/lines); while kill -0 $0 && [ $(wc -l </mnt/kept/lines) = $n ]; do sleep 0.02; done; kill -0 $0 && echo yes`
	)
	do(t, c, "drive", "create", "kept")
	do(t, c, "sandbox", "create", "survivor", "--memory", "512", "--drive", "kept=/mnt/kept")
	pid := strings.TrimSpace(do(t, c, "sandbox", "exec", "survivor", writer))

	p.crash(t)
	// The next request does not fail: it waits for the next process.
	if r := c.Run("sandbox", "exec", "survivor", "--", "sh", "-c", goesOn, pid); r.Stdout != "yes\n" {
		t.Errorf("the writer does not go on: %v", r)
	}
	do(t, c, "sandbox", "create", "next", "--memory", "512", "--drive", "kept=/mnt/kept")
	if got := do(t, c, "sandbox", "exec", "next", "head -n 1 /mnt/kept/lines"); got != "line\n" {
		t.Errorf("another sandbox reads %q", got)
	}
	do(t, c, "sandbox", "delete", "next")
	do(t, c, "sandbox", "delete", "survivor")
}
