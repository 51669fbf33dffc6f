package e2e

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"agentdrive/bench/cluster"
)

// randomFault is a disturbance that no program may notice. It strikes in the middle of a turn, while the mount has
// buffered writes, or during a command. The work goes on without waiting for a recovery. `up` restarts killed servers.
type randomFault struct {
	name string
	// aim does the slow part, so that strike can hit a short command.
	aim func(*randomRun, *randomDrive) (strike func())
	// needsQuiet is set if a command or a program that is running may fail.
	needsQuiet bool
}

var randomFaults = []randomFault{
	{"kill the leader", func(r *randomRun, d *randomDrive) func() { return r.killer(r.c.LeaderOf(r.groupOf(d))) }, false},
	{"choose a leader", func(r *randomRun, _ *randomDrive) func() {
		return func() { r.do("server", "lead", fmt.Sprint(1+r.IntN(3))) }
	}, false},
	{"kill a chunk server", func(r *randomRun, _ *randomDrive) func() { return r.killer(r.c.Server(cluster.Chunk, 1+r.Uint32N(3))) }, false},
	{"reload the daemons", func(r *randomRun, _ *randomDrive) func() { return func() { r.do("reload") } }, false},
	{"kill all servers", func(r *randomRun, _ *randomDrive) func() {
		return func() {
			r.c.KillAll()
			r.c.Up()
		}
	}, true},
	{"kill a daemon", func(r *randomRun, d *randomDrive) func() { return func() { r.killDaemon(d) } }, true},
}

func (r *randomRun) killer(s cluster.Server) func() { return func() { r.c.Kill(s) } }

// aimNextFault prepares the next fault of the round, if there is one. busy says that a command or a program is running.
func (r *randomRun) aimNextFault(d *randomDrive, busy bool) (strike func()) {
	i := slices.IndexFunc(r.faults, func(f randomFault) bool { return !busy || !f.needsQuiet })
	if i < 0 || r.spared {
		return func() {}
	}
	next := r.faults[i]
	r.faults = slices.Delete(r.faults, i, i+1)
	r.t.Log("fault:", next.name)
	r.c.WaitFor("healthy") // two faults at once may be an outage
	return next.aim(r, d)
}

// mayFail sometimes lets the next fault of the round strike.
func (r *randomRun) mayFail(d *randomDrive) {
	if r.IntN(150) == 0 {
		r.aimNextFault(d, false)()
	}
}

// doUnderFault is do, but sometimes the next fault of the round strikes during the command.
func (r *randomRun) doUnderFault(d *randomDrive, args ...string) {
	r.t.Helper()
	if r.IntN(12) > 0 {
		r.do(args...)
		return
	}
	strike, result := r.aimNextFault(d, true), make(chan cluster.Result, 1)
	r.t.Log(strings.Join(args, " "))
	go func() { result <- r.c.Run(args...) }()
	time.Sleep(time.Duration(r.IntN(60)) * time.Millisecond) // about the time of a command; any moment is right
	strike()
	if res := <-result; res.Code != 0 {
		r.t.Fatal(res)
	}
}

// shortage makes the servers refuse writes to a drive, at once or after a few, until relieve is called.
type shortage func(*randomRun, *randomDrive) (relieve func())

// tightQuota leaves room for a small commit, but not for all pages of a database's index.
func (r *randomRun) tightQuota(d *randomDrive) func() {
	for _, dir := range d.mounts {
		r.do("sync", dir)
	}
	r.do("drive", "set", d.name, "--max-bytes", fmt.Sprint(r.bytesOf(d)+12<<10+r.IntN(16<<10)))
	return func() { r.do("drive", "set", d.name, "--max-bytes", "none") }
}

func (r *randomRun) bytesOf(d *randomDrive) int {
	return answerOf[struct{ Bytes int }](r, "drive", "get", d.name).Bytes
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
