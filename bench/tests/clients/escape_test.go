package clients

import (
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

const (
	// serve answers requests on port 8080 of a sandbox, on all its addresses.
	serve = `python3 -m http.server 8080 >/dev/null 2>&1 & until curl -so /dev/null localhost:8080; do sleep 0.05; done; hostname -I`
	// reach prints those of its arguments, HOST PORT, to which it can connect.
	// What the rules drop is never answered; what they let through is at once.
	reach = `for a; do timeout 5 bash -c '</dev/tcp/$0/$1' $a 2>/dev/null && echo $a & done; wait`
)

// escape tries to get from a sandbox at what is not its own: the platform, the
// servers and other services of the host, other sandboxes. More, without the
// platform around: controlplane/node/oci (escape_test.go).
func escape(t *testing.T, c *cluster.Cluster) {
	var address [2]string
	for i, name := range []string{"victim", "attacker"} {
		do(t, c, "sandbox", "create", name, "--image", "blaxel/py-app", "--memory", "512")
		address[i] = strings.TrimSpace(do(t, c, "sandbox", "exec", name, serve))
	}
	victim := address[0] + " 8080"
	if conn, err := net.Dial("tcp", strings.ReplaceAll(victim, " ", ":")); err != nil {
		t.Errorf("the victim serves nothing: %v", err)
	} else {
		conn.Close()
	}

	env := read[map[string]string](t, c, "env")
	targets := append(onHost(t, c, env), victim)
	const own = "127.0.0.1 8080"
	tried := append([]string{"sandbox", "exec", "attacker", "--", "sh", "-c", reach, "sh", own}, targets...)
	if got := do(t, c, tried...); got != own+"\n" {
		t.Errorf("of %d addresses, not its own alone can be reached:\n%s", len(targets), got)
	}

	// Who gets there all the same gets nothing without a key.
	for _, url := range []string{
		env["BL_API_URL"] + "/sandboxes", env["BL_API_URL"] + "/drives", env["BL_API_URL"] + "/sandboxes/victim",
		env["BL_RUN_URL"] + "/default/sandboxes/victim/process", env["BL_RUN_URL"] + "/default/sandboxes/victim/port/8080/",
	} {
		res, err := http.Get(url)
		if err != nil {
			t.Error(err)
			continue
		}
		res.Body.Close()
		if res.StatusCode != http.StatusUnauthorized {
			t.Errorf("%s without a key: %s", url, res.Status)
		}
	}
}

// wayOut tries to read the file secret, which lies above the part of a drive that is
// mounted on /cell: by names, by links, and from another root.
const wayOut = `cd /cell
ln -s ../secret up; ln -s /vault/secret away; ln -s /proc/self/cwd/../secret around
cat ../secret up away around /proc/1/root/cell/../secret 2>/dev/null
python3 -c '
import os
os.mkdir("jail"); os.chroot("jail")
for _ in range(9): os.chdir("..")
for f in "secret", "vault/secret", "cell/../secret":
    try: print(open(f).read())
    except OSError: pass
'
ls -A`

// escapeDrive tries to get from a sandbox at more of a drive than it may use.
func escapeDrive(t *testing.T, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	b.ask("POST", b.env["BL_API_URL"]+"/drives", `{"metadata":{"name":"vault"},"spec":{"permissions":[
		{"labels":{"blaxel-name":"owner"}}, {"path":"/cell"}]}}`, nil)
	do(t, c, "sandbox", "create", "owner", "--memory", "512", "--drive", "vault=/vault")
	do(t, c, "sandbox", "exec", "owner", "mkdir /vault/cell && echo of the owner >/vault/secret && sync /vault/secret")
	if r := c.Run("sandbox", "create", "thief", "--image", "blaxel/py-app", "--memory", "512",
		"--drive", "vault=/all"); r.Code == 0 || !strings.Contains(r.Stderr, "permission denied") {
		t.Errorf("the whole drive in a sandbox that may use a part: %v", r)
	}
	do(t, c, "sandbox", "delete", "thief")
	do(t, c, "sandbox", "create", "thief", "--image", "blaxel/py-app", "--memory", "512", "--drive", "vault/cell=/cell")
	if got := do(t, c, "sandbox", "exec", "thief", wayOut); got != "around\naway\njail\nup\n" {
		t.Errorf("from a part of a drive one sees more than what one made there:\n%s", got)
	}
	for _, name := range []string{"thief", "owner"} {
		do(t, c, "sandbox", "delete", name)
	}
}

// onHost lists services at every address of the test's network namespace: the
// platform, the servers of the cluster, and one that listens on loopback.
func onHost(t *testing.T, c *cluster.Cluster, env map[string]string) []string {
	loopback, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { loopback.Close() })
	listen := []string{strings.TrimSuffix(env["BL_API_URL"], "/v0"), env["BL_RUN_URL"], loopback.Addr().String()}
	for _, s := range read[cluster.Status](t, c, "status").Servers {
		listen = append(listen, s.Address)
	}
	hosts, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, l := range listen {
		port := l[strings.LastIndex(l, ":")+1:]
		for _, h := range hosts {
			if ip := h.(*net.IPNet).IP; ip.To4() != nil {
				out = append(out, fmt.Sprintf("%s %s", ip, port))
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
