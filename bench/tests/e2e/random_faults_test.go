package e2e

import (
	"fmt"
	"slices"
	"syscall"

	"agentdrive/bench/cluster"
)

// randomFault is a disturbance that no program may notice. It strikes in the middle of a turn, while the
// mount has buffered writes, and the work goes on without waiting for a recovery. `up` restarts killed servers.
type randomFault struct {
	name   string
	strike func(*randomRun, *randomDrive)
}

var randomFaults = []randomFault{
	{"kill the leader", func(r *randomRun, d *randomDrive) { r.c.Kill(r.c.LeaderOf(r.groupOf(d))) }},
	{"choose a leader", func(r *randomRun, _ *randomDrive) { r.do("server", "lead", fmt.Sprint(1+r.IntN(3))) }},
	{"kill a chunk server", func(r *randomRun, _ *randomDrive) { r.c.Kill(r.c.Server(cluster.Chunk, 1+r.Uint32N(3))) }},
	{"kill all servers", func(r *randomRun, _ *randomDrive) {
		r.c.KillAll()
		r.c.Up()
	}},
	{"reload the daemons", func(r *randomRun, _ *randomDrive) { r.do("reload") }},
	{"kill a daemon", (*randomRun).killDaemon},
}

// mayFail sometimes lets the next fault of the round strike.
func (r *randomRun) mayFail(d *randomDrive) {
	if len(r.faults) == 0 || r.IntN(60) > 0 {
		return
	}
	next := r.faults[0]
	r.faults = r.faults[1:]
	r.t.Log("fault:", next.name)
	r.c.WaitFor("healthy") // two faults at once may be an outage
	next.strike(r, d)
}

func (r *randomRun) killDaemon(d *randomDrive) {
	dir := choose(r, d.mounts[:])
	r.do("sync", dir) // buffered writes die with their daemon
	mounts := r.c.Status().Mounts
	pid := mounts[slices.IndexFunc(mounts, func(m cluster.Mount) bool { return m.Dir == dir })].Pid
	lock := lockOf(r.t, pid)
	noError(r.t, syscall.Kill(pid, syscall.SIGKILL))
	daemonOf(r.c, lock, pid)
}

func (r *randomRun) groupOf(d *randomDrive) uint32 {
	return answerOf[struct{ Group uint32 }](r, "drive", "get", d.name).Group
}
