//go:build long

package packaging

import (
	"fmt"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// callDriver takes the place of Docker, which these hosts lack.
func (h *systemdHost) callDriver(method, body string) {
	h.t.Helper()
	socket := fmt.Sprintf("/proc/%d/root/run/docker/plugins/agentdrive.sock", h.init())
	h.eventually("test -S /run/docker/plugins/agentdrive.sock")
	r := cluster.Exec(h.t.Context(), "/", 5*time.Minute, nil, "curl", "-sS", "--fail-with-body", "--retry", "100", "--retry-delay", "1", "--retry-connrefused",
		"--unix-socket", socket, "-d", body, "http://driver/VolumeDriver."+method)
	if r.Code != 0 {
		h.t.Fatalf("%v\n%s", r, h.run("journalctl -n 40").Stdout)
	}
}

func TestDockerDriverUnit(t *testing.T) {
	cluster.Need(t, "ip", "nsenter", "pgrep", "setpriv", "curl")
	dist := buildDeb(t)
	for _, c := range []struct{ name, start, env string }{
		{"local", "systemctl enable --now agentdrive agentdrive-docker", "export AGENTDRIVE_DATA=/var/lib/agentdrive/local; "},
		{"setup", "agentdrive key /etc/agentdrive/cluster.key; agentdrive setup --hosts 10.0.0.1" + patiently + "; systemctl enable --now agentdrive-docker", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			const mount, dir = `{"Name": "try-1", "ID": "container"}`, "/var/lib/agentdrive/local/docker/mounts/try-1"
			h := bootHosts(t, dist, 1)[1]
			h.must(installDeb + "; " + c.start)
			h.eventually(c.env + "agentdrive drive create project --if-not-exists")
			h.callDriver("Create", `{"Name": "try-1", "Opts": {"fork": "project"}}`)
			h.callDriver("Mount", mount)
			h.expect("systemctl show -p Before agentdrive-docker", 0, `\bdocker.service`)

			h.must("systemctl kill --kill-who=main --signal=KILL agentdrive-docker")
			h.eventually("systemctl show -p NRestarts agentdrive-docker | grep -v =0; systemctl is-active agentdrive-docker")
			h.must("systemctl restart agentdrive-docker; head -c 20M /dev/urandom | tee " + dir + "/file | sha256sum >sum")
			h.end(powerOff)
			h.boot()
			h.callDriver("Mount", mount)
			h.must("sha256sum --check sum <" + dir + "/file")
			h.callDriver("Remove", mount)
			h.expect(c.env+"agentdrive drive get try-1", 3, "no drive")
		})
	}
}
