//go:build long

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// outageLength exceeds the TTLs of sessions and of block grants.
const outageLength = 70 * time.Second

// testHost has its own network, processes, /etc, /srv, /mnt and host name.
type testHost struct {
	t    *testing.T
	id   int
	init int    // its first process; everything ends with it
	dir  string // holds its files
}

const hostSetup = `
hostname "host$1"
mkdir etc work srv mnt home
mount -t overlay overlay -o lowerdir=/etc,upperdir=etc,workdir=work /etc
mount --bind srv /srv
mount --bind mnt /mnt
mount -t proc proc /proc
echo ready
read -r _ # until the test ends`

// newTestHost connects a host with the address 10.0.0.id to a bridge.
func newTestHost(t *testing.T, bridge string, id int) *testHost {
	h := &testHost{t: t, id: id, dir: t.TempDir()}
	cmd := exec.Command("bash", "-ec", hostSetup, "bash", strconv.Itoa(id))
	cmd.Dir, cmd.Stderr = h.dir, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID | syscall.CLONE_NEWUTS, Unshareflags: syscall.CLONE_NEWNS,
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		stdin.Close()
		cmd.Wait()
		if t.Failed() {
			logs, _ := output(h.dir, "sh", "-c", "tail -n 30 home/*.log home/data/logs/*")
			t.Logf("host %d:\n%s", id, logs)
		}
	})
	if _, err := stdout.Read(make([]byte, 16)); err != nil {
		t.Fatalf("setting up host %d: %v", id, err)
	}
	h.init = cmd.Process.Pid
	must(t, "/", "ip", "link", "add", fmt.Sprint(bridge, id), "up", "master", bridge, "type", "veth", "peer", "name", "eth0", "netns", strconv.Itoa(h.init))
	h.must("ip link set lo up; ip link set eth0 up; ip address add 10.0.0.$N/24 dev eth0")
	return h
}

// run runs a script on the host, with its number in N.
func (h *testHost) run(script string) cluster.Result {
	env := []string{"N=" + strconv.Itoa(h.id), "HOME=" + h.dir + "/home", "PATH=" + filepath.Dir(binary) + ":" + os.Getenv("PATH")}
	return cluster.Exec(h.t.Context(), "/", 8*time.Minute, env,
		"nsenter", "--target", strconv.Itoa(h.init), "--net", "--mount", "--pid", "--uts", "bash", "-ec", "cd\n"+script)
}

func (h *testHost) must(script string) {
	h.t.Helper()
	if r := h.run(script); r.Code != 0 {
		h.t.Fatal(r)
	}
}

// startServers runs a script with its servers as background jobs, and records them.
func (h *testHost) startServers(script string) {
	script = regexp.MustCompile(`(?m)^agentdrive .*`).ReplaceAllString(script, "$0 &")
	h.must("exec >>servers.log 2>&1\n" + script + "jobs -p >servers.pid")
}

func (h *testHost) killServers() {
	h.must("kill -9 $(cat servers.pid); for pid in $(cat servers.pid); do while [ -e /proc/$pid ]; do sleep 0.05; done; done")
}

// shellExamples returns the sh blocks in one section of a Markdown file.
func shellExamples(t *testing.T, file, heading string) (blocks []string) {
	_, section, _ := strings.Cut(read(t, file), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, m := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, m[1])
	}
	return blocks
}

// The manual's commands form a cluster. Two of its hosts unpack Go's source tree
// while all servers are killed, and one host comes back with an empty disk.
func TestThreeHostsSurviveOutage(t *testing.T) {
	cluster.Need(t, "ip", "nsenter")
	examples := shellExamples(t, "../../../docs/operations/cluster.md", "Without systemd")
	if len(examples) != 3 {
		t.Fatalf("the manual has %d examples for three hosts, want key, servers and mount", len(examples))
	}
	makeKey, startServers, mount := examples[0], examples[1], examples[2]
	exports := strings.Join(regexp.MustCompile(`(?m)^export .*\n`).FindAllString(mount, -1), "")
	goroot, archive := strings.TrimSpace(must(t, ".", "go", "env", "GOROOT")), t.TempDir()+"/src.tar"
	must(t, goroot, "tar", "-chf", archive, "src")

	const bridge = "threehosts"
	must(t, "/", "ip", "link", "add", bridge, "up", "type", "bridge")
	t.Cleanup(func() { must(t, "/", "ip", "link", "delete", bridge) })
	hosts := []*testHost{newTestHost(t, bridge, 1), newTestHost(t, bridge, 2), newTestHost(t, bridge, 3)}
	writers := hosts[:2]
	hosts[0].must(makeKey)
	for _, h := range hosts[1:] {
		h.must("cp " + hosts[0].dir + "/etc/agentdrive.key /etc")
	}
	for _, h := range hosts {
		h.startServers(startServers)
	}
	var unpacking sync.WaitGroup
	t.Cleanup(unpacking.Wait)
	for _, h := range writers {
		h.must(mount + "mkdir /mnt/work/$N")
	}
	for _, h := range writers {
		// The second half of the archive is held back until the servers are gone.
		unpacking.Go(func() {
			script := "{ head -c 20M; touch started; head -c 50M; until [ -e outage ]; do sleep 0.1; done; cat; } <" + archive + " | tar -xC /mnt/work/$N"
			if r := h.run(script); r.Code != 0 {
				t.Error(r)
			}
		})
	}
	for _, h := range writers {
		h.must("until [ -e started ]; do sleep 0.05; done")
	}
	for _, h := range hosts {
		h.killServers()
		h.must("touch outage")
	}
	hosts[2].must("rm -r /srv/meta /srv/chunk")
	time.Sleep(outageLength)
	for _, h := range hosts {
		h.startServers(startServers)
	}
	unpacking.Wait()

	for _, h := range writers {
		h.must(exports + "agentdrive umount /mnt/work; agentdrive status --wait --timeout 3m")
	}
	hosts[0].killServers() // the replaced disk is needed for a majority
	for _, h := range writers {
		unpacking.Go(func() {
			if r := h.run(exports + "agentdrive mount work /mnt/work; tar -df " + archive +
				" -C /mnt/work/$((3 - N)); agentdrive umount /mnt/work"); r.Code != 0 {
				t.Error(r)
			}
		})
	}
	unpacking.Wait()
}
