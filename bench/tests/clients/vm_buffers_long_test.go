//go:build long

package clients

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/obs"
	"agentdrive/internal/trust"
	drivetoken "agentdrive/metaserver/capability"
)

// machineRecord is part of what the host knows of a virtual machine.
type machineRecord struct {
	ID  string
	PID int
	VM  struct {
		Spec  struct{ Name string }
		Saved bool
	}
}

func (h vmHost) readJSON(into any, path ...string) {
	text, err := os.ReadFile(filepath.Join(h.Data, "sandboxes", filepath.Join(path...)))
	h.must(err)
	h.must(json.Unmarshal(text, into))
}

func (h vmHost) machine(name string) machineRecord {
	for _, id := range h.ids() {
		var rec machineRecord
		h.readJSON(&rec, "sandboxes", id, "record.json")
		if rec.VM.Spec.Name == name {
			return rec
		}
	}
	h.t.Fatal("no machine", name)
	return machineRecord{}
}

// waits counts the round trips that the programs of an awake guest have waited for.
func (h vmHost) waits(name string) int {
	var reply struct{ Metrics []obs.Sample }
	socket := filepath.Join(h.Data, "sandboxes", "sandboxes", h.machine(name).ID, "control.sock")
	h.must(ctl.Call(h.t.Context(), socket, "metrics", struct{}{}, &reply))
	i := slices.IndexFunc(reply.Metrics, func(s obs.Sample) bool { return s.Name == "agentdrive_client_waits_total" })
	if i < 0 || reply.Metrics[i].Value == 0 { // sharing files has needed some
		h.t.Fatal("the guest counts no round trips")
	}
	return int(reply.Metrics[i].Value)
}

// copyToken writes the token of a guest's first mount to a file. Signatures are deterministic.
func (h vmHost) copyToken(name string) string {
	var claims []drivetoken.Claims
	h.readJSON(&claims, "tokens", h.machine(name).ID+".json")
	key, err := trust.Load(filepath.Join(h.Data, "cluster.key"))
	h.must(err)
	token, err := drivetoken.Sign(key, claims[0])
	h.must(err)
	file := filepath.Join(h.t.TempDir(), "token")
	h.must(os.WriteFile(file, []byte(token), 0o600))
	if !h.mayMount(file) {
		h.t.Fatal("the token of", name, "is not valid")
	}
	return file
}

func (h vmHost) mayMount(tokenFile string) bool {
	r := h.Run("mount", "shared", "m/copied", "--token-file", tokenFile)
	if r.Code == 0 {
		h.Do("umount", "m/copied")
	} else if !strings.Contains(r.Stderr, "revoked") {
		h.t.Fatal(r)
	}
	return r.Code == 0
}

func (h vmHost) shell(dir, script string) string {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		h.t.Fatalf("%s: %v: %s", script, err, out)
	}
	return strings.Join(strings.Fields(string(out)), " ")
}

func TestVMBuffersWrites(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "5s", "--hibernate-after", "1s")
	api := bl{t: t, env: read[map[string]string](t, c, "env")}
	c.Do("drive", "create", "shared")
	for _, name := range []string{"one", "two"} {
		c.Do("sandbox", "create", name, "--memory", "256")
		api.ask("POST", api.env["BL_RUN_URL"]+"/default/sandboxes/"+name+"/drives/mount", `{"driveName":"shared","mountPath":"/work"}`, nil)
		// A lock keeps it awake.
		c.Do("sandbox", "exec", name, "exec 9>/work/$HOSTNAME; flock 9; setsid sleep infinity >/dev/null 2>&1 & echo $! >/awake")
	}
	h := vmHost{c, t}
	t.Log("two guests share a file and a directory")
	h.checkCoherence()
	t.Log("one works like a trusted mount, and hibernates")
	h.checkHibernation(h.checkRoundTrips())
	t.Log("its fork has none of its rights")
	h.checkForkCredentials(api)

	t.Log("a deletion publishes a file that is still open")
	c.Do("sandbox", "exec", "copy", `setsid python3 -c '
import os, time
os.write(os.open("/work/last", os.O_WRONLY | os.O_CREAT), b"words")
time.sleep(600)' >/log 2>&1 & until test -s /work/last; do sleep 0.1; done`)
	c.Do("sandbox", "delete", "copy")
	if got := h.shell(c.Mount("shared-copy", "fork"), "cat last"); got != "words" {
		t.Errorf("the host reads %q", got)
	}

	t.Log("the sessions of a killed guest are ended")
	token := h.copyToken("two")
	h.must(syscall.Kill(h.machine("two").PID, syscall.SIGKILL))
	c.Eventually("the revocation", func() bool { return !h.mayMount(token) })
	h.shell(c.Root, "flock -n m/host/two true")
}

// takeTurns changes one file and one directory freely, and then in turns with the other guest, so
// that each must see at once what the other has only buffered.
const takeTurns = `cd /work/both && python3 -c '
import os, time
me = os.uname().nodename
other = {"one": "two", "two": "one"}[me]
def await_name(name):
    while not os.path.exists(name): time.sleep(0.005)
open("ready-" + me, "w").close()
await_name("ready-" + other)
log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
def step(name, i):
    os.write(log, b"%s %d\n" % (me.encode(), i))
    with open("new-" + me, "w") as f: f.write(name)
    os.rename("new-" + me, name)
for i in range(100):
    step("file-%s-%d" % (me, i), i)
for i in range(100, 120):
    theirs = i if me == "two" else i - 1
    name = "file-%s-%d" % (other, theirs)
    await_name(name)
    assert open(name).read() == name and name in os.listdir("."), name
    assert not os.path.exists("new-" + other) or theirs < 100, name
    assert "%s %d\n" % (other, theirs) in open("log").read(), name
    step("file-%s-%d" % (me, i), i)'`

func (h vmHost) checkCoherence() {
	h.Do("sandbox", "exec", "one", "mkdir /work/both")
	var running sync.WaitGroup
	for _, name := range []string{"one", "two"} {
		running.Go(func() {
			if r := h.Run("sandbox", "exec", name, takeTurns); r.Code != 0 {
				h.t.Error(r)
			}
		})
	}
	running.Wait()
	const count = `cd /work/both; awk '$2 == seen[$1]++ { n++ } END { print n, NR }' log; awk '$0 == FILENAME { n++ } END { print n }' file-*; ls | wc -l`
	for _, name := range []string{"one", "two"} {
		wantOutput(h.t, h.Cluster, name, count, "240 240 240 243")
	}
}

const digest = "find tree -type f | LC_ALL=C sort | xargs md5sum | md5sum"

// checkRoundTrips leaves an unsynced tree in /work/guest, and returns its digest.
func (h vmHost) checkRoundTrips() string {
	const files = 400
	source, host := h.t.TempDir(), h.Mount("shared", "host")
	for i := range files {
		name := fmt.Sprintf("%s/tree/%d/%d", source, i/10, i)
		h.must(os.MkdirAll(filepath.Dir(name), 0o755))
		h.must(os.WriteFile(name, []byte(strings.Repeat(name, 1<<(i%10))), 0o644))
	}
	want := h.shell(source, "tar -cf tree.tar tree; cp tree.tar "+host+"; mkdir "+host+"/trusted; "+digest)

	hostWaits := func() int { return read[struct{ Waits int }](h.t, h.Cluster, "stats", host).Waits }
	h.Do("sandbox", "exec", "one", "cp /work/tree.tar /tmp; mkdir /work/guest")
	const untar = "tar -xf $tar"
	for _, script := range []string{
		untar,
		"cd tree; git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm all",
		"rm -rf tree",
		"dd if=/dev/zero of=large bs=64K count=256 conv=fsync status=none",
		untar,
	} {
		before := hostWaits()
		h.shell(source, "tar=$PWD/tree.tar; cd "+host+"/trusted; "+script)
		trusted := hostWaits() - before
		before = h.waits("one")
		h.Do("sandbox", "exec", "one", "set -e; tar=/tmp/tree.tar; cd /work/guest; "+script)
		guest := h.waits("one") - before
		h.t.Logf("round trips: %d on a trusted mount, %d in a guest: %s", trusted, guest, script)
		if guest > trusted+files/20 {
			h.t.Error("the guest needs too many round trips")
		}
	}
	return want
}

func (h vmHost) checkHibernation(want string) {
	// This file is neither closed nor synced, and is still growing when the guest is frozen.
	h.Do("sandbox", "exec", "one", `setsid python3 -c '
import itertools, os, time
fd = os.open("/work/guest/open", os.O_WRONLY | os.O_CREAT)
for n in itertools.count():
    os.write(fd, b"%d %d\n" % (n, time.time()))
    time.sleep(0.1)' >/log 2>&1 & until test -s /work/guest/open; do sleep 0.1; done; kill $(cat /awake)`)
	h.Eventually("hibernation", func() bool { return h.machine("one").VM.Saved })
	asleep := time.Now().Unix()
	wantOutput(h.t, h.Cluster, "two", "cd /work/guest; "+digest, want)
	seen := strings.TrimSpace(h.Do("sandbox", "exec", "two", "wc -l </work/guest/open"))
	if !h.machine("one").VM.Saved {
		h.t.Error("the reader has woken the writer")
	}
	h.wantGrowing("one")
	// The reader had every earlier line, except one whose write the freeze may have interrupted.
	wantOutput(h.t, h.Cluster, "one", fmt.Sprintf("awk 'NR > %s + 1 && $2 < %d' /work/guest/open", seen, asleep), "")
}

// wantGrowing wakes a guest, and checks that its count on the drive goes on without a gap.
func (h vmHost) wantGrowing(name string) {
	wantOutput(h.t, h.Cluster, name, `cd /work/guest; n=$(($(wc -l <open) + 3)); until test $(wc -l <open) -ge $n || test -s /log; do sleep 0.1; done
cat /log; awk '$1 != NR - 1' open | wc -l`, "0")
}

func (h vmHost) checkForkCredentials(api bl) {
	secret := strings.TrimSpace(h.Do("sandbox", "exec", "one", "echo $BL_CLIENT_CREDENTIALS | base64 -d | cut -d: -f2"))
	h.Do("drive", "create", "inner")
	api.ask("POST", api.env["BL_RUN_URL"]+"/default/sandboxes/one/drives/mount", `{"driveName":"inner","mountPath":"/work/inner","inotify":true}`, nil)
	token := h.copyToken("one")
	h.Do("sandbox", "fork", "one", "copy", "--drives")
	if h.mayMount(token) {
		h.t.Error("a drive token in the fork's memory is valid")
	}
	ask := `for name in one copy; do curl -so /dev/null -w '%{http_code} ' -H "Authorization: Bearer ` + secret + `" $BL_API_URL/sandboxes/$name; done`
	for name, want := range map[string]string{"one": "200 403", "copy": "403 200", "two": "401 401"} {
		wantOutput(h.t, h.Cluster, name, ask, want)
	}
	outside, err := http.NewRequest(http.MethodGet, api.env["BL_API_URL"]+"/sandboxes/one", nil)
	h.must(err)
	outside.Header.Set("Authorization", "Bearer "+secret)
	if res, err := http.DefaultClient.Do(outside); err != nil || res.Body.Close() != nil || res.StatusCode != http.StatusUnauthorized {
		h.t.Errorf("the source's credentials from outside: %v, %v", res, err)
	}
	h.wantGrowing("one")
	h.wantGrowing("copy")
	wantOutput(h.t, h.Cluster, "one", "echo nested >/work/inner/f; cat /work/inner/f", "nested")
}
