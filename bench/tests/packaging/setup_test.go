//go:build long

package packaging

import (
	"os"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

const (
	installDeb = "apt install -y ./agentdrive_*.deb"
	patiently  = " --timeout 5m"

	// stoppedForGood succeeds when both servers have exited, and systemd does not restart them.
	stoppedForGood = "systemctl is-failed agentdrive-metaserver; systemctl is-failed agentdrive-chunkserver"
)

func TestSetup(t *testing.T) {
	cluster.Need(t, "ip", "nsenter", "pgrep", "setpriv")
	dist := buildDeb(t)
	t.Run("README", func(t *testing.T) { followReadme(t, bootHosts(t, dist, 4)) })
	t.Run("Growth", func(t *testing.T) { growAndReplace(t, bootHosts(t, dist, 5)) })
	t.Run("ControlPlane", func(t *testing.T) { replaceControlPlane(t, bootHosts(t, dist, 3)) })
	t.Run("Mistakes", func(t *testing.T) { makeMistakes(t, bootHosts(t, dist, 4)) })
}

// readmeSteps returns the blocks of commands in the README's section on three hosts.
func readmeSteps(t *testing.T) (install, key, setup, use string) {
	text, err := os.ReadFile("../../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## Three hosts\n")
	section, _, _ = strings.Cut(section, "\n## ")
	blocks := regexp.MustCompile(`(?m)(^    .*\n)+`).FindAllString(section, -1)
	if len(blocks) != 4 {
		t.Fatalf("the README has %d blocks of commands for three hosts, want 4", len(blocks))
	}
	return strings.ReplaceAll(blocks[0], "amd64", runtime.GOARCH), blocks[1], blocks[2], blocks[3]
}

// fstabCommands returns those of the manual.
func fstabCommands(t *testing.T) string {
	text, err := os.ReadFile("../../../docs/operations/cluster.md")
	noError(t, err)
	block := regexp.MustCompile(`(?m)^    mkdir .*/mnt/work.*\n(    .*\n)+`).Find(text)
	if block == nil {
		t.Fatal("the manual has no commands for fstab")
	}
	return string(block)
}

func followReadme(t *testing.T, hosts map[int]*systemdHost) {
	install, key, setup, use := readmeSteps(t)
	for _, h := range hosts {
		h.must(install)
	}
	hosts[1].must(key)
	hosts[2].expect(setup, 0, "waiting for 10.0.0.1, 10.0.0.3")
	hosts[2].expect("agentdrive status", 5, "run `agentdrive setup`")
	hosts[2].expect("agentdrive setup", 0, "waiting for 10.0.0.1, 10.0.0.3")
	hosts[1].expect(setup, 0, "waiting for 10.0.0.3\n")
	hosts[3].expect(setup, 0, "the cluster is serving")
	hosts[1].expect(use, 0, "^healthy")
	hosts[1].must("head -c 5M /dev/urandom | tee /mnt/work/file | sha256sum >/mnt/work/sum; test ! -e data")
	hosts[1].must("agentdrive down; mountpoint /mnt/work; agentdrive umount /mnt/work")
	hosts[1].refuses(setup, 0, "^the cluster is serving")

	hosts[1].refuses(strings.Replace(setup, "0.3", "0.4", 1), 6, "10.0.0.3:7001, and not .*10.0.0.4:7001.*first retire it")
	hosts[1].expect("cd /; setpriv --reuid=65534 agentdrive status", 3, "use sudo")
	hosts[1].expect("agentdrive doctor | grep -A1 'data directory:'", 0, "for the cluster at 10.0.0.1:7001")

	hosts[3].must("agentdrive setup --controlplane" + patiently)
	hosts[3].expect("cd /tmp; agentdrive sandbox list; agentdrive status", 0, "control plane: up")
	hosts[3].expect("rm /etc/agentdrive/client.env; agentdrive drive list --data /var/lib/agentdrive/controlplane", 0, "work")
	hosts[3].must(setup)

	hosts[2].expect("agentdrive server retire 10.0.0.1", 6, "first add a host")
	hosts[1].copyKeyTo(4)
	hosts[4].expect("agentdrive setup --join 10.0.0.1 --data '/srv/my data'"+patiently, 0, "chunk servers: 4")
	hosts[4].expect("systemctl show -p RequiresMountsFor agentdrive-chunkserver", 0, "/srv/my data/chunkserver")
	hosts[4].refuses("agentdrive setup --join=10.0.0.2", 0, "^the cluster is serving")
	hosts[1].expect("agentdrive server retire 10.0.0.1", 0, "removed metaserver-1 and chunkserver-1")
	hosts[1].eventually(stoppedForGood)

	hosts[4].must(fstabCommands(t))
	for _, h := range hosts {
		h.end(powerOff)
	}
	for n := 1; n <= 4; n++ {
		hosts[n].boot()
	}
	hosts[1].eventually(stoppedForGood)
	hosts[4].eventually("mountpoint /mnt/work")
	hosts[4].must("sha256sum </mnt/work/file | cmp - /mnt/work/sum")
	hosts[3].expect("agentdrive setup --controlplane"+patiently+"; agentdrive status --wait"+patiently, 0, "control plane: up")

	hosts[1].refuses(setup, 6, "has been retired")
	hosts[1].expect("agentdrive setup; systemctl is-enabled agentdrive-metaserver || systemctl is-failed agentdrive-chunkserver", 1, "disabled\ninactive")
	hosts[1].refuses("agentdrive setup --join 10.0.0.2", 6, "has been retired.*rm -r")
	hosts[1].expect("rm -r /var/lib/agentdrive/*server; agentdrive setup --join 10.0.0.2"+patiently+"; agentdrive server list", 0, `chunkserver-5 +up +active +10.0.0.1:`)
}

// growAndReplace starts with one host, which host 5 mounts from, and ends with three others.
func growAndReplace(t *testing.T, hosts map[int]*systemdHost) {
	for _, h := range hosts {
		h.must(installDeb)
	}
	hosts[1].must("agentdrive key /etc/agentdrive/cluster.key")
	hosts[1].copyKeyTo(2, 3, 4, 5)
	hosts[1].expect("agentdrive setup --hosts Host1"+patiently+"; agentdrive drive create work", 0, "serving.*copies: 1")
	hosts[5].must("agentdrive setup --join host1 --mount-only --controlplane" + patiently)
	hosts[5].must("echo AGENTDRIVE_LISTEN=127.0.0.1:7000 >>/etc/agentdrive/proxy.env; systemctl enable --now agentdrive-proxy")
	hosts[5].must(fstabCommands(t) + "head -c 5M /dev/urandom | tee /mnt/work/file | sha256sum >/mnt/work/sum; sync /mnt/work/file")

	var joining sync.WaitGroup
	for n, flags := range map[int]string{2: "", 3: " --address host3:7101"} {
		joining.Go(func() {
			if r := hosts[n].run("agentdrive setup --join host1" + flags + patiently); r.Code != 0 {
				t.Error(r)
			}
		})
	}
	joining.Wait()
	hosts[2].expect("agentdrive setup", 0, "chunk servers: 3.*cluster set --copies 3")
	hosts[2].must("agentdrive cluster set --copies 3; agentdrive status --wait --for balanced" + patiently)

	hosts[1].end(syscall.SIGKILL)
	hosts[4].expect("agentdrive setup --join host2"+patiently+"; grep ^AGENTDRIVE_ID /etc/agentdrive/*", 0, "no answer from host1:7001.*ID=4")
	hosts[4].must("agentdrive server retire host1")
	for _, data := range []string{"client", "controlplane", "local"} {
		hosts[5].eventually("grep -q 10.0.0.4 /var/lib/agentdrive/" + data + "/members/*")
	}
	for n := 2; n <= 5; n++ {
		hosts[n].end(powerOff)
	}
	hosts[5].boot()
	hosts[5].expect("echo stray >/mnt/work/file", 1, "not permitted")
	time.Sleep(100 * time.Second) // longer than the default timeouts of systemd and of a mount
	for n := 2; n <= 4; n++ {
		hosts[n].boot()
	}
	hosts[5].eventually("mountpoint /mnt/work")
	hosts[5].must("sha256sum </mnt/work/file | cmp - /mnt/work/sum; agentdrive status --wait" + patiently)
	hosts[5].eventually("agentdrive sandbox list")
	hosts[5].eventually("umask 077; agentdrive token create work >token; agentdrive cat work:/sum --proxy 127.0.0.1:7000 --token-file token")
	hosts[5].must("systemctl start agentdrive-docker")
	hosts[5].eventually("test -S /run/docker/plugins/agentdrive.sock")
	hosts[1].boot()
	hosts[1].eventually(stoppedForGood)
}

// replaceControlPlane moves the control plane from host 1 to host 2, and restores a backup of their cluster on host 3.
func replaceControlPlane(t *testing.T, hosts map[int]*systemdHost) {
	for _, h := range hosts {
		h.must(installDeb)
	}
	hosts[1].must("agentdrive key /etc/agentdrive/cluster.key")
	hosts[1].copyKeyTo(2, 3)
	hosts[1].must("agentdrive setup --hosts host1" + patiently + "; agentdrive drive create work; agentdrive mount work /mnt/work")
	hosts[1].expect("agentdrive setup --controlplane"+patiently+"; agentdrive reload", 0, "daemons reloaded: 1")
	hosts[1].must("systemctl stop agentdrive-controlplane; agentdrive setup" + patiently + "; agentdrive sandbox list")

	hosts[1].must("systemctl disable --now agentdrive-controlplane; agentdrive setup; ! systemctl is-active agentdrive-controlplane")
	hosts[2].must("agentdrive setup --join host1 --mount-only --controlplane" + patiently)
	hosts[2].expect("agentdrive sandbox list", 5, "setup --controlplane --take-over")
	hosts[2].must("agentdrive setup --controlplane --take-over" + patiently)
	hosts[2].eventually("agentdrive sandbox list")

	hosts[3].must("agentdrive backup /root/backup --servers host1:7001 --key /etc/agentdrive/cluster.key")
	hosts[3].must("agentdrive setup --hosts host3" + patiently + "; agentdrive restore /root/backup; agentdrive setup --controlplane" + patiently)
	hosts[3].expect("agentdrive sandbox list; agentdrive drive list", 0, "work")
}

func makeMistakes(t *testing.T, hosts map[int]*systemdHost) {
	const setup, key = "agentdrive setup --hosts 10.0.0.1,10.0.0.2,10.0.0.3", " /etc/agentdrive/cluster.key"
	for _, h := range hosts {
		h.must(installDeb)
	}
	first, second := hosts[1], hosts[2]
	first.refuses("setpriv --reuid=65534 "+setup, 6, "requires root")
	first.refuses("unshare -m sh -c 'mount -t tmpfs tmpfs /run; "+setup+"'", 1, "does not run systemd")
	first.refuses(setup, 3, "no cluster key.*agentdrive key")
	first.must("agentdrive key" + key + "; chmod 644" + key)
	first.refuses(setup, 6, "chmod 600")
	first.must("chmod 600" + key)
	first.copyKeyTo(2, 3, 4)
	hosts[4].refuses(setup, 2, "is not one of")
	hosts[4].refuses("agentdrive setup --join 10.0.0.1", 5, "no metadata server listens")

	first.must("systemctl enable agentdrive")
	first.refuses(setup, 4, "systemctl disable --now agentdrive")
	first.must("systemctl disable agentdrive; mv /usr/lib/systemd/system/agentdrive-chunkserver.service .; systemctl daemon-reload")
	first.refuses(setup, 3, "agentdrive-chunkserver.service is not installed")
	first.must("install -D -t /usr/local/lib/systemd/system agentdrive-chunkserver.service") // as the tarball has it

	first.must("systemd-run --unit squatter -p Type=exec agentdrive proxy --listen 10.0.0.1:7002 --servers 10.0.0.2:7001 --key" + key)
	first.eventually("ss -ltn | grep :7002")
	first.refuses(setup, 4, "address already in use")
	first.must("systemctl stop squatter")

	second.must("iptables-legacy -A INPUT -p tcp --dport 7002 -j DROP")
	first.refuses(setup, 5, "cannot reach 10.0.0.2:7002.*firewall")
	second.must("iptables-legacy -F")

	first.must("echo AGENTDRIVE_LOG_LEVEL=loud >>/etc/agentdrive/metaserver.env")
	first.expect(setup, 1, `agentdrive-metaserver.service has failed.*"loud"`)
	first.expect("sed -i s/loud/info/ /etc/agentdrive/metaserver.env; "+setup+patiently, 0, "waiting for")
	first.expect(setup+" --controlplane --take-over"+patiently, 5, "cannot take over while the cluster waits for 10.0.0.2")
	first.refuses(setup+",10.0.0.4", 6, "another list of hosts.*rm -r")
	first.refuses(setup+" --data /srv/other", 6, "leave out --data")
	second.refuses(setup+",10.0.0.4", 6, "10.0.0.1 was set up with another list")
	second.refuses("agentdrive key other; "+setup+" --key other", 6, "10.0.0.1 has another cluster key")
	second.refuses("agentdrive setup --join 10.0.0.1", 5, "finish `agentdrive setup --hosts`")
	second.expect("agentdrive setup --hosts '10.0.0.3, 10.0.0.2, 10.0.0.1'"+patiently, 0, "waiting for 10.0.0.3")
	hosts[3].expect(setup+patiently, 0, "is serving")

	hosts[4].refuses("agentdrive key other; agentdrive setup --join 10.0.0.1 --key other", 6, "another cluster key")
	hosts[4].must("iptables-legacy -A INPUT -p tcp --dport 7001:7002 ! -i lo -j DROP")
	hosts[4].expect("agentdrive setup --join 10.0.0.1 --timeout 10s", 5, "firewall")
	first.must("agentdrive status --wait" + patiently)
	hosts[4].expect("iptables-legacy -F; agentdrive setup --join 10.0.0.1"+patiently, 0, "chunk servers: 4")
}
