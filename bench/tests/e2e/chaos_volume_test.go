package e2e

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"syscall"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/volumes"
)

// volumeRound adds 20 rows to a database, each in a transaction, and checks it on the device.
const volumeRound = `sqlite3 rows.db "create table if not exists t(v)"
	yes "insert into t values(randomblob(300));" | head -n 20 | sqlite3 -bail rows.db
	dd if=rows.db iflag=nocache count=0 status=none
	test "$(sqlite3 rows.db 'select count(*) from t; pragma quick_check' | xargs)" = "$(($1 * 20)) ok"; sleep 0.3`

// chaosVolumes are a mounted volume that is busy through all faults, and a raw one that is
// compared with a reference device.
type chaosVolumes struct {
	mounted *testVolume
	daemon  int
	round   sync.Mutex // held during a round of work
	model   *volumeModel
}

// workOnVolumes runs until the function that it returns is called.
func (c *chaos) workOnVolumes() (stop func()) {
	t := c.t
	v := &testVolume{t: t, c: c.c, name: "db", dir: c.mount("db"), flags: c.admin()}
	v.do("create", "--size", "256MiB")
	c.do("volume", "create", "model", "--size", "8MiB")
	c.volumes.mounted, c.volumes.daemon = v, v.attach(v.dir).Pid
	c.volumes.model = newVolumeModel(t, "model")
	running, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		round := 1
		for ; running.Err() == nil; round++ {
			c.volumes.round.Lock()
			r := cluster.Exec(t.Context(), v.dir, 10*time.Minute, nil, "sh", "-ec", volumeRound, "volume", fmt.Sprint(round))
			c.volumes.round.Unlock()
			if r.Code != 0 && t.Context().Err() == nil {
				t.Errorf("volume: %v", r)
				return
			}
		}
		t.Logf("volume: %d rounds", round-1)
	})
	t.Cleanup(func() { v.run("detach", "--force"); wg.Wait() })
	return func() {
		cancel()
		wg.Wait()
		v.flags = c.admin()
		v.do("detach")
		v.fsck()
	}
}

// crashVolume kills the daemon of the mounted volume, which is taken over. It then kills the
// keeper too, right after a flush, as a power cut of their host would.
func (c *chaos) crashVolume() {
	v := c.volumes.mounted
	v.flags = c.admin()
	group, err := syscall.Getpgid(c.volumes.daemon)
	check(c.t, err)
	check(c.t, syscall.Kill(c.volumes.daemon, syscall.SIGKILL))
	c.volumes.round.Lock()
	defer c.volumes.round.Unlock()
	last := v.crashAfterFlush(group)
	c.volumes.daemon = v.attach(v.dir).Pid
	v.expect("last", last)
}

// stealVolume passes the raw volume through several holders.
func (c *chaos) stealVolume() {
	key, err := trust.Load(c.key)
	check(c.t, err)
	m, random := c.volumes.model, rand.New(rand.NewPCG(c.random.Uint64(), 0))
	m.connect(volumes.Config{Network: rpc.TCP{}, Servers: strings.Split(c.peerList(), ","), Key: key, Log: slog.New(slog.DiscardHandler)})
	m.open(false)
	for range 3 {
		m.stealBusy(random)
	}
	m.close()
}
