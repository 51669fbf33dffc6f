package clients

import (
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// commands uses sandboxes as scripts do, by the command line of this project.
func commands(t *testing.T, c *cluster.Cluster) {
	type named struct{ Name, Status string }
	has := func(list []named, name string) bool {
		return slices.ContainsFunc(list, func(n named) bool { return n.Name == name })
	}

	images := read[struct{ Images []named }](t, c, "image", "list").Images
	for _, name := range []string{"blaxel/base-image:latest", "blaxel/py-app:latest", "blaxel/node:latest"} {
		if !has(images, name) {
			t.Errorf("image %s lacks: %v", name, images)
		}
	}

	do(t, c, "drive", "create", "cmdline")
	create := []string{"sandbox", "create", "cmdline", "--memory", "512", "--env", "WHO=me", "--drive", "cmdline=/mnt/all", "--drive", "cmdline/sub=/mnt/sub"}
	do(t, c, create...)
	if r := c.Run(create...); r.Code == 0 {
		t.Errorf("a second one of that name: %v", r)
	}
	do(t, c, append(create, "--if-not-exists")...)
	sandboxes := func() []named { return read[struct{ Sandboxes []named }](t, c, "sandbox", "list").Sandboxes }
	if list := sandboxes(); !slices.Contains(list, named{"cmdline", "DEPLOYED"}) {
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

	st := read[cluster.Status](t, c, "status")
	if st.ControlPlane.State != "up" || st.ControlPlane.Pid == 0 || st.Node.State != "up" {
		t.Errorf("control plane %+v, node %+v", st.ControlPlane, st.Node)
	}
	i := slices.IndexFunc(st.Sandboxes, func(s cluster.Sandbox) bool { return s.Name == "cmdline" })
	if i < 0 {
		t.Fatalf("status lists no such sandbox: %+v", st.Sandboxes)
	}
	want := cluster.Sandbox{Name: "cmdline", State: "running", Isolation: "container", Drives: []cluster.SandboxDrive{
		{Drive: "cmdline", Path: "/", Mount: "/mnt/all", Mode: "rw"}, {Drive: "cmdline", Path: "/sub", Mount: "/mnt/sub", Mode: "rw"},
	}}
	if got := st.Sandboxes[i]; !reflect.DeepEqual(got, want) {
		t.Errorf("status has %+v, not %+v", got, want)
	}

	do(t, c, "sandbox", "delete", "cmdline")
	if list := sandboxes(); has(list, "cmdline") {
		t.Errorf("still there: %v", list)
	}
}

// kill ends the control plane with SIGKILL while a program in a sandbox writes
// to a drive.
func kill(t *testing.T, c *cluster.Cluster) {
	const (
		writer = `while echo line >>/mnt/kept/lines; do sleep 0.02; done >/dev/null 2>&1 & echo $!`
		goesOn = `n=$(wc -l </mnt/kept/lines); while kill -0 $0 && [ $(wc -l </mnt/kept/lines) = $n ]; do sleep 0.02; done; kill -0 $0 && echo yes`
	)
	do(t, c, "drive", "create", "kept")
	do(t, c, "sandbox", "create", "survivor", "--memory", "512", "--drive", "kept=/mnt/kept")
	pid := strings.TrimSpace(do(t, c, "sandbox", "exec", "survivor", writer))
	before := read[cluster.Status](t, c, "status").ControlPlane.Pid

	if err := syscall.Kill(before, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	// The next request does not fail: it waits for the next process.
	if r := c.Run("sandbox", "exec", "survivor", "--", "sh", "-c", goesOn, pid); r.Stdout != "yes\n" {
		t.Errorf("the writer does not go on: %v", r)
	}
	st := read[cluster.Status](t, c, "status")
	if st.ControlPlane.State != "up" || st.ControlPlane.Pid == before || st.Node.State != "up" {
		t.Errorf("control plane %+v, was %d; node %+v", st.ControlPlane, before, st.Node)
	}
	do(t, c, "sandbox", "create", "next", "--memory", "512", "--drive", "kept=/mnt/kept")
	if got := do(t, c, "sandbox", "exec", "next", "head -n 1 /mnt/kept/lines"); got != "line\n" {
		t.Errorf("another sandbox reads %q", got)
	}
	do(t, c, "sandbox", "delete", "next")
	do(t, c, "sandbox", "delete", "survivor")
}
