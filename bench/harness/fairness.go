package harness

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const victimFileSize = 2000

// flood is a tenant that takes all that it can get.
type flood struct {
	name, unit string
	loops      func(t *sharingTrial, dir string) []step
}

var floods = []flood{
	{"synced appends", "ops/s", appendFlood},
	{"mkdir", "ops/s", mkdirFlood},
	{"sequential write", "MiB/s", writeFlood},
}

func appendFlood(t *sharingTrial, dir string) (loops []step) {
	for _, c := range newCallers(32) {
		log := t.openLog(c, t.subdirectory(dir), unix.O_WRONLY|unix.O_CREAT|unix.O_APPEND)
		loops = append(loops, func(int) error {
			if err := log.write(page[:50]); err != nil {
				return err
			}
			return log.sync()
		})
	}
	return loops
}

func mkdirFlood(_ *sharingTrial, dir string) []step {
	return []step{func(i int) error { return os.Mkdir(fmt.Sprint(dir, "/", i), 0o755) }}
}

func writeFlood(t *sharingTrial, dir string) []step {
	data := make([]byte, 1<<20)
	rand.Read(data)
	file := t.openLog(new(caller), dir, unix.O_WRONLY|unix.O_CREAT)
	return []step{func(int) error { return file.write(data) }}
}

// fairness measures a light tenant, the victim, beside each flood, and each flood beside its equal.
// Its drives stay until the cluster is removed, because deleting them would disturb later runs.
func fairness(base *trial) {
	t := &sharingTrial{trial: base}
	drives, elsewhere := t.drivesOfTwoGroups()
	flooded, sameDrive, otherDrive, otherGroup := t.target.peers[0], t.target.peers[1], t.target.peers[2], t.target.peers[3]
	for dir, drive := range map[string]string{flooded: drives[0], sameDrive: drives[0], otherDrive: drives[1], otherGroup: elsewhere} {
		t.do(func() error { return t.target.cluster.run("mount", drive, dir) })
		defer func() { t.err = errors.Join(t.err, t.target.cluster.run("umount", dir)) }()
	}
	start := func(f flood, mount string) []step { return f.loops(t, t.subdirectory(mount)) }
	for _, f := range floods {
		rate := func(name string, s Sample) { t.record(Metric{Name: f.name + ", " + name, Unit: f.unit}, s) }
		idle, _ := t.victim(otherDrive, 0, nil)
		idlePausing, _ := t.victim(otherDrive, pollPause, nil)
		idleElsewhere, _ := t.victim(otherGroup, pollPause, nil)
		for _, v := range []struct {
			name, mount string
			pause       time.Duration
			idle        latencies
		}{
			{"victim on another drive", otherDrive, 0, idle},
			{"victim on the same drive", sameDrive, 0, idle},
			{"victim that pauses", otherDrive, pollPause, idlePausing},
			{"victim that pauses, in another group", otherGroup, pollPause, idleElsewhere},
		} {
			times, s := t.victim(v.mount, v.pause, start(f, flooded))
			rate(v.name+": flood", s)
			t.recordVictim(f.name+", "+v.name, times, v.idle, s)
		}
		rate("alone", t.race(start(f, flooded)).total)
		rate("on two drives together", t.race(append(start(f, flooded), start(f, otherDrive)...)).total)
	}
}

// drivesOfTwoGroups creates drives until two are in the same Raft group, and one is in another.
func (t *sharingTrial) drivesOfTwoGroups() (pair [2]string, elsewhere string) {
	c, byGroup := t.target.cluster, map[uint32]string{}
	t.do(func() error { return c.run("cluster", "set", "--groups", "2") })
	for i := 0; t.err == nil && (pair[0] == "" || elsewhere == ""); i++ {
		name := fmt.Sprint(filepath.Base(t.dir), "-", i)
		var drive struct{ Group uint32 }
		t.do(func() error {
			text, err := output(t.ctx, "", nil, c.program, "drive", "create", name, "--json", "--data", c.data)
			if err != nil {
				return err
			}
			return json.Unmarshal(text, &drive)
		})
		pair, byGroup[drive.Group] = [2]string{byGroup[drive.Group], name}, name
		for group, other := range byGroup {
			if group != drive.Group {
				elsewhere = other
			}
		}
	}
	return pair, elsewhere
}

func (t *sharingTrial) subdirectory(parent string) string {
	t.directories++
	dir := fmt.Sprint(parent, "/", t.directories)
	t.do(func() error { return os.Mkdir(dir, 0o755) })
	return dir
}

// race runs loops at the same time, on an idle machine.
func (t *sharingTrial) race(loops []step) (o outcome) {
	t.settle()
	o.rounds, o.total = t.concurrently(loops...)
	t.closeLogs()
	return o
}

// victim returns the times to create, write and fsync small files, and the flood's rate meanwhile.
func (t *sharingTrial) victim(mount string, pause time.Duration, flood []step) (times latencies, rate Sample) {
	dir, c := t.subdirectory(mount), new(caller)
	o := t.race(append(flood, func(i int) error {
		time.Sleep(pause)
		return times.time(func() error {
			file, err := c.open(fmt.Sprint(dir, "/", i), unix.O_WRONLY|unix.O_CREAT)
			if err != nil {
				return err
			}
			return errors.Join(file.write(page[:victimFileSize]), file.sync(), file.close())
		})
	}))
	return times, o.rate(o.allRounds() - len(times))
}

func (t *sharingTrial) recordVictim(name string, times, idle latencies, s Sample) {
	if t.err != nil {
		return
	}
	t.percentile(name+": p50", 50, times, s)
	t.percentile(name+": p99", 99, times, s)
	slices.Sort(idle)
	s.Value = times[(len(times)-1)/2] / idle[(len(idle)-1)/2]
	t.record(Metric{Name: name + ": p50, of the idle time", Unit: "ratio", LowerIsBetter: true}, s)
}
