package clients

import (
	"testing"

	"agentdrive/bench/cluster"
)

// privileges checks setuid programs and large owners, in the sandbox's own files, on a drive and on a volume; and a free port 8080.
func privileges(t *testing.T, c *cluster.Cluster) {
	const name = "privileges"
	do(t, c, "drive", "create", name)
	do(t, c, "volume", "create", name, "--size", "16M")
	do(t, c, "sandbox", "create", name, "--memory", "256", "-e", "SANDBOX_API_PORT=0", "--drive", name+"=/drive", "--volume", name+"=/volume")
	const becomeRoot = `for d in /usr/local/bin /drive; do install -m 4755 /bin/id $d/become-root; setpriv --reuid 1000 $d/become-root -u; done`
	wantOutput(t, c, name, becomeRoot, "0 1000")
	const unpack = `tar --numeric-owner --owner 1234567890 --group 70001 -C /etc -cf /tmp/t.tar passwd
		for d in /srv /drive /volume; do tar -C $d -xf /tmp/t.tar && stat -c %u:%g $d/passwd; done | uniq -c`
	wantOutput(t, c, name, unpack, "3 1234567890:70001")
	wantOutput(t, c, name, `python3 -c 'import socket; print(socket.create_server(("", 8080)).getsockname()[1])'`, "8080")
	do(t, c, "sandbox", "delete", name)
	do(t, c, "volume", "delete", name)
}
