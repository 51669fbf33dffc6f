package clients

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// nested mounts drives inside drives, and ends what serves and watches them.
func nested(t *testing.T, c *cluster.Cluster) {
	const (
		outer, inner, deep = "/work", "/work/data", "/work/data/a/b"

		write = `cd /; for d in work work/data work/data/a/b; do echo $d >>$d/f; done; sync work/f work/data/f work/data/a/b/f`
		// Under gVisor, drives are not mount points.
		look = `cat /work/f /work/data/f /work/data/a/b/f; dmesg 2>/dev/null | grep -q gVisor ||
			{ mountpoint -q /work && mountpoint -q /work/data && mountpoint -q /work/data/a/b; } && echo all`
	)
	for _, name := range []string{"nest-a", "nest-b", "nest-c"} {
		do(t, c, "drive", "create", name)
	}
	do(t, c, "sandbox", "create", "nest", "--memory", "512", "--drive", "nest-b="+inner, "--drive", "nest-a="+outer)
	wantReload := startWatcher(t, c)
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	var box resource
	b.ask("GET", b.env["BL_API_URL"]+"/sandboxes/nest", "", &box)
	b.ask("POST", box.Metadata.URL+"/drives/mount", `{"driveName":"nest-c","mountPath":"`+deep+`"}`, nil)
	do(t, c, "sandbox", "exec", "nest", write)
	const want = "work\nwork/data\nwork/data/a/b\nall\n"
	if got := do(t, c, "sandbox", "exec", "nest", look); got != want {
		t.Fatalf("got %q", got)
	}

	st := read[cluster.Status](t, c, "status")
	daemon := 0
	for _, m := range st.Mounts {
		if strings.HasSuffix(m.Dir, ":"+outer) {
			daemon = m.Pid
		}
	}
	group, err := syscall.Getpgid(daemon)
	if daemon == 0 || err != nil {
		t.Fatalf("no mount daemon: %v, %+v", err, st)
	}
	survivesMountDaemon(t, c, daemon, deep)
	if got := do(t, c, "sandbox", "exec", "nest", look); got != want {
		t.Fatalf("after a new daemon took over: %q", got)
	}
	wantReload()
	var history struct{ Events []struct{ Message string } }
	b.ask("GET", b.env["BL_API_URL"]+"/sandboxes/nest", "", &history)
	if len(history.Events) == 0 || strings.Contains(fmt.Sprint(history.Events), "writes are lost") {
		t.Errorf("events after a takeover, which loses nothing: %v", history.Events)
	}
	for what, pid := range map[string]int{"mount daemon and its keeper": -group, "agent": st.Node.Pid} {
		if pid == 0 {
			t.Fatalf("no %s: %+v", what, st)
		}
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		var got string
		c.Eventually("drives are back after the end of the "+what, func() bool {
			got = c.Run("sandbox", "exec", "nest", look).Stdout
			return got == want
		})
	}

	// Another sandbox changes the outer drive.
	do(t, c, "sandbox", "create", "beside", "--memory", "512", "--drive", "nest-a=/mnt")
	do(t, c, "sandbox", "exec", "beside", `cd /mnt && rm -r data && mkdir -p data x && touch data/beneath && ls -lR`)
	if got := do(t, c, "sandbox", "exec", "nest", look); got != want {
		t.Errorf("after changes beneath: %q", got)
	}

	// The host ends in order, and its sandboxes are started again.
	do(t, c, "down")
	c.Up()
	c.Eventually("drives are back with their sandbox", func() bool { return c.Run("sandbox", "exec", "nest", look).Stdout == want })
	do(t, c, "sandbox", "delete", "nest")
	if got := do(t, c, "sandbox", "exec", "beside", `cd /mnt && find . -type f | sort`); got != "./data/beneath\n./f\n" {
		t.Errorf("in the outer drive: %q", got)
	}
	do(t, c, "sandbox", "delete", "beside")
}

// survivesMountDaemon kills the daemon, then reloads it, while a program in the sandbox
// has its working directory and a locked, deleted file in the drive at dir.
func survivesMountDaemon(t *testing.T, c *cluster.Cluster, daemon int, dir string) {
	const program = `exec 3<>open; flock 3; rm open; echo before >&3; touch /started
		until test -e /continue; do sleep 0.05; done; echo after >&3; pwd -P; cat /proc/self/fd/3`
	result := make(chan cluster.Result)
	go func() { result <- c.Run("sandbox", "exec", "nest", "cd "+dir+"; "+program) }()
	c.Eventually("the program's start", func() bool { return c.Run("sandbox", "exec", "nest", "test -e /started").Code == 0 })
	if err := syscall.Kill(daemon, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	c.Gone(daemon)
	if out := do(t, c, "reload", "--json"); !strings.Contains(out, "sandboxes") {
		t.Errorf("reload: %s", out)
	}
	do(t, c, "sandbox", "exec", "nest", "touch /continue")
	if r := <-result; r.Code != 0 || r.Stdout != dir+"\nbefore\nafter\n" {
		t.Errorf("after the daemon was replaced: %v", r)
	}
}

// startWatcher runs a file watcher in one sandbox. check edits the file in another, until
// the watcher has noticed.
func startWatcher(t *testing.T, c *cluster.Cluster) (check func()) {
	do(t, c, "drive", "create", "site")
	if strings.Contains(c.Run("sandbox", "exec", "nest", "dmesg").Stdout, "gVisor") {
		refuses(t, c, "gVisor", "sandbox", "create", "watcher", "--memory", "256", "--drive", "site=/site", "--inotify")
		return func() { do(t, c, "sandbox", "delete", "watcher") }
	}
	do(t, c, "sandbox", "create", "watcher", "--memory", "256", "--drive", "site=/site", "--acl")
	do(t, c, "sandbox", "create", "editor", "--memory", "256", "--drive", "site=/site")
	do(t, c, "sandbox", "exec", "watcher", `setsid node -e 'fs.watch("/site", (_, name) => console.log(name))' </dev/null >/events 2>&1 &`)
	return func() {
		c.Eventually("an event for another sandbox's edit", func() bool {
			do(t, c, "sandbox", "exec", "editor", "echo edit >>/site/page.js")
			return strings.Contains(do(t, c, "sandbox", "exec", "watcher", "cat /events"), "page.js")
		})
		do(t, c, "sandbox", "delete", "watcher")
		do(t, c, "sandbox", "delete", "editor")
	}
}
