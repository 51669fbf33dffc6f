package clients

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// refuses runs a command that must fail with a message.
func refuses(t *testing.T, c *cluster.Cluster, message string, args ...string) {
	t.Helper()
	if r := c.Run(args...); r.Code == 0 || !strings.Contains(r.Stderr, message) {
		t.Errorf("want an error with %q: %v", message, r)
	}
}

func wantOutput(t *testing.T, c *cluster.Cluster, sandbox, command, want string) {
	t.Helper()
	if got := strings.Join(strings.Fields(do(t, c, "sandbox", "exec", sandbox, command)), " "); got != want {
		t.Errorf("%s: got %q, want %q", command, got, want)
	}
}

func wantHolder(t *testing.T, c *cluster.Cluster, volume, want string) {
	t.Helper()
	got := read[struct {
		Holder string `json:"attached_to"`
	}](t, c, "volume", "get", volume).Holder
	if got != want {
		t.Errorf("volume %s is attached to %q, want %q", volume, got, want)
	}
}

func volumeRefusals(t *testing.T, c *cluster.Cluster) {
	refuses(t, c, "unknown region", "volume", "create", "far", "--size", "8M", "--region", "mars")
	do(t, c, "volume", "create", "far", "--size", "8M", "--region", "lab")
	for mounts, message := range map[string]string{
		"far=/data": "is in region lab", "none=/data": "not found", "far=data": "absolute", "far=/proc/x": "would hide",
		"far=/a --volume far=/b": "listed twice", "far=/a --volume b=/a/": "also used",
		"far=/etc/passwd/x --region lab": "failed to start", // after the volume was attached
	} {
		refuses(t, c, message, strings.Fields("sandbox create refused --memory 256 --volume "+mounts)...)
	}
	wantHolder(t, c, "far", "")
}

// newVolumes checks who gets a new volume, and that one in use stays as it is.
func newVolumes(t *testing.T, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	for _, name := range []string{"new-plain", "new-inner", "new-mail", "new-used"} {
		do(t, c, "volume", "create", name, "--size", "8M")
	}
	do(t, c, "volume", "template", "push", "new-seed", projectDir(t, map[string]string{"src/file": "seed"}), "--default-size", "8M")
	for _, name := range []string{"new-seeded", "new-seen"} {
		do(t, c, "volume", "create", name, "--template", "new-seed")
	}
	b.ask("DELETE", b.env["BL_API_URL"]+"/volume_templates/new-seed", "", nil)

	do(t, c, strings.Fields("sandbox create new-root --memory 256 --timeout 5m --volume new-used=/used --volume new-seen=/seen")...)
	wantOutput(t, c, "new-root", "stat -c %u:%g:%a /used; ls -A /used /seen; touch /used/file", "0:0:755 /seen: src /used:")
	do(t, c, "sandbox", "delete", "new-root")

	do(t, c, strings.Fields(`sandbox create new-user --memory 256 --timeout 5m -e BL_SANDBOX_USER=1234:56 --volume new-plain=/data --volume new-inner=/data/a/b
		--volume new-mail=/var/mail --volume new-used=/used --volume new-seeded=/seeded --volume new-seen=/seen`)...)
	wantOutput(t, c, "new-user", "chmod 700 /data /data/a/b && touch /data/f /seeded/f && echo ed >>/seeded/src/file && cat /seeded/src/file", "seeded")
	wantOutput(t, c, "new-user", "stat -c %u:%g:%a /var/mail; stat -c %u /used /used/file /seen /seen/src/file", "0:8:2775 0 0 0 0")
	do(t, c, "sandbox", "delete", "new-user")
}

func volumeRace(t *testing.T, c *cluster.Cluster) {
	names := []string{"race-a", "race-b"}
	for _, name := range names {
		do(t, c, "volume", "create", name, "--size", "8M")
	}
	var results [4]cluster.Result
	var racers sync.WaitGroup
	for i := range results {
		racers.Go(func() {
			results[i] = c.Run("sandbox", "create", "--memory", "256", "--volume", names[i%2]+"=/x", "--volume", names[1-i%2]+"=/x/y")
		})
	}
	racers.Wait()
	var winners []string
	for _, r := range results {
		if r.Code == 0 {
			winners = append(winners, strings.TrimSpace(r.Stdout))
		} else if !strings.Contains(r.Stderr, "already attached to sandbox:") {
			t.Error(r)
		}
	}
	if len(winners) != 1 {
		t.Fatal(results)
	}
	wantOutput(t, c, winners[0], "df --output=target /x /x/y", "Mounted on /x /x/y")

	// Whether a mounted filesystem can grow depends on the host; the reply says which.
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	var grown struct{ State struct{ ResizeError string } }
	b.ask("PUT", b.env["BL_API_URL"]+"/volumes/race-a", `{"spec":{"size":64}}`, &grown)
	r := c.Run("sandbox", "exec", winners[0], "fallocate -l 20M /x/f || fallocate -l 20M /x/y/f")
	if (r.Code == 0) != (grown.State.ResizeError == "") {
		t.Errorf("%+v, but %v", grown, r)
	}

	b.ask("PUT", b.env["BL_API_URL"]+"/sandboxes/"+winners[0], `{"spec":{"runtime":{"ttl":"1s"}}}`, nil)
	for _, name := range names {
		c.Eventually("expiry releases "+name, func() bool { return c.Run("volume", "delete", name).Code == 0 })
	}
}

// volumeRecovery restarts the cluster, so it runs last.
func volumeRecovery(t *testing.T, c *cluster.Cluster) {
	type attachment struct {
		Pid    int
		Device string
	}
	attached := func(volume string) (a attachment) {
		text, err := os.ReadFile(filepath.Join(c.Data, "volumes", "default."+volume+".json"))
		if err != nil || json.Unmarshal(text, &a) != nil || a.Pid == 0 {
			t.Fatalf("%s: %v", text, err)
		}
		return a
	}
	sigkill := func(pid int) {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		c.Gone(pid)
	}
	for _, s := range read[cluster.Status](t, c, "status").Sandboxes {
		do(t, c, "sandbox", "delete", s.Name)
	}
	do(t, c, "volume", "create", "durable", "--size", "16M")
	create := func(name string) []string {
		return []string{"sandbox", "create", name, "--memory", "256", "--volume", "durable=/data"}
	}
	do(t, c, create("first")...)
	do(t, c, "sandbox", "exec", "first", "echo 1 >/data/log; touch /own")

	sigkill(read[cluster.Status](t, c, "status").ControlPlane.Pid)
	wantOutput(t, c, "first", "echo 2 >>/data/log; chown 7:8 /data/log; cat /own /data/log", "1 2")
	do(t, c, "sandbox", "create", "bystander", "--memory", "256")
	filesystem := "/proc/fs/ext4/" + filepath.Base(attached("durable").Device)
	before, err := os.Open(filesystem + "/options") // fails to read once the filesystem is gone
	if err != nil {
		t.Fatal(err)
	}
	defer before.Close()
	do(t, c, "sandbox", "delete", "first")
	if _, err := before.Read(make([]byte, 1)); err == nil {
		t.Error("the filesystem is still mounted in some namespace")
	}
	do(t, c, "sandbox", "delete", "bystander")

	do(t, c, create("second")...)
	wantOutput(t, c, "second", "echo 3 >>/data/log; sync /data/log; touch /own; stat -c %u:%g /data/log", "7:8")
	c.KillWithHolder(attached("durable").Pid)
	refuses(t, c, "attached to sandbox:second", create("third")...)
	b, edits := bl{t: t, env: read[map[string]string](t, c, "env")}, 0
	c.Eventually("the sandbox is restarted", func() bool {
		edits++ // an update saves waiting for the periodic check
		b.ask("PUT", b.env["BL_API_URL"]+"/sandboxes/second", fmt.Sprintf(`{"metadata":{"displayName":"%d"}}`, edits), nil)
		return c.Run("sandbox", "exec", "second", "test ! -e /own").Code == 0
	})
	wantOutput(t, c, "second", "echo 4 >>/data/log; cat /data/log", "1 2 3 4")

	do(t, c, "sandbox", "create", "rooted", "--memory", "128", "--storage", "128M")
	do(t, c, "sandbox", "exec", "rooted", "head -c 70M /dev/zero >/big && chown 7:8 /big && echo kept >>/etc/passwd && rm /etc/debian_version")
	do(t, c, "down")
	c.Up()
	const ownFiles = "stat -c %s:%u:%g /big; tail -n 1 /etc/passwd; test -e /etc/debian_version || echo gone"
	wantOutput(t, c, "rooted", ownFiles, "73400320:7:8 kept gone")
	wantOutput(t, c, "rooted", "head -c 70M /dev/zero 2>&1 >/more | grep -o 'No space'", "No space")

	// A reboot keeps what sandboxes have not synced.
	do(t, c, "sandbox", "exec", "rooted", "rm /more; echo own >/late")
	do(t, c, "sandbox", "exec", "second", "echo data >/data/late")
	do(t, c, "detach-all")
	wantHolder(t, c, "durable", "")
	c.KillAll()
	c.Up()
	wantOutput(t, c, "rooted", "cat /late", "own")
	wantOutput(t, c, "second", "cat /data/late", "data")
	do(t, c, "sandbox", "delete", "rooted")
	wantOutput(t, c, "second", "cat /data/log", "1 2 3 4")
	c.KillWithHolder(attached("durable").Pid)
	do(t, c, "sandbox", "delete", "second")
	wantHolder(t, c, "durable", "")
	for _, pattern := range []string{"workloads/*", "tmp-*", "*.json"} {
		if left, _ := filepath.Glob(filepath.Join(c.Data, "volumes", pattern)); len(left) > 0 {
			t.Errorf("left behind: %v", left)
		}
	}
}

// driveFields checks a drive from the command line, and its size, in the API.
func driveFields(t *testing.T, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	do(t, c, "drive", "create", "two--hyphens")
	b.listed("drives", "two--hyphens", true)
	b.ask("PUT", b.env["BL_API_URL"]+"/drives/two--hyphens", `{"metadata":{},"spec":{"size":2}}`, nil)
	b.ask("POST", b.env["BL_API_URL"]+"/drives", `{"metadata":{"name":"sized"},"spec":{"size":1}}`, nil)
	do(t, c, "sandbox", "create", "sized", "--memory", "256", "--drive", "two--hyphens=/a", "--drive", "sized=/b")
	wantOutput(t, c, "sized", "df -h --output=size /a /b", "Size 2.0G 1.0G")
	do(t, c, "sandbox", "delete", "sized")
}
