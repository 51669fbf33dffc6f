//go:build long

package clients

import (
	"sync"
	"testing"

	"agentdrive/bench/cluster"
)

func TestVMClients(t *testing.T) {
	c := newVMCluster(t)
	t.Run("javascript", func(t *testing.T) { cases(t, c, withScript(javascript(t), "vm.mjs")) })
	t.Run("python", func(t *testing.T) { cases(t, c, withScript(python(t), "vm.py")) })
	t.Run("two-guests", func(t *testing.T) { twoGuests(t, c) })
}

// contender appends records, inline and in blocks, and counts under both kinds of lock.
const contender = `cd /shared && python3 -c '
import fcntl, os, time
me = os.uname().nodename
open("ready-" + me, "w").close()
while not (os.path.exists("ready-left") and os.path.exists("ready-right")):
    time.sleep(0.05)
log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
for i in range(50):
    os.write(log, b"%s %d %s\n" % (me.encode(), i, b"x" * (i * 3000)))
    for lock in fcntl.flock, fcntl.lockf:
        fd = os.open(lock.__name__, os.O_RDWR | os.O_CREAT)
        lock(fd, fcntl.LOCK_EX)
        os.pwrite(fd, b"%d\n" % (int(os.pread(fd, 9, 0) or 0) + 1), 0)
        os.close(fd)'`

func twoGuests(t *testing.T, c *cluster.Cluster) {
	guests := []string{"left", "right"}
	do(t, c, "drive", "create", "both")
	for _, name := range guests {
		do(t, c, "sandbox", "create", name, "--image", "blaxel/py-app:latest", "--memory", "256", "--drive", "both=/shared", "--timeout", "5m")
	}
	var running sync.WaitGroup
	for _, name := range guests {
		running.Go(func() {
			if r := c.Run("sandbox", "exec", name, contender); r.Code != 0 {
				t.Error(r)
			}
		})
	}
	running.Wait()
	const countIntact = `awk '$2 == seen[$1]++ && length($3) == $2 * 3000 { n++ } END { print n, NR }' /shared/log`
	for _, name := range guests {
		wantOutput(t, c, name, "cat /shared/flock /shared/lockf", "100 100")
		wantOutput(t, c, name, countIntact, "100 100")
	}

	const tryLock = "flock -n /shared/flock echo free || echo held"
	do(t, c, "sandbox", "exec", "left", "exec 9</shared/flock; flock 9; setsid sleep 600 >/dev/null 2>&1 </dev/null &")
	wantOutput(t, c, "right", tryLock, "held")
	do(t, c, "sandbox", "delete", "left")
	wantOutput(t, c, "right", tryLock, "free")
}
