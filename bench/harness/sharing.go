package harness

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// pollPause is how often a reader that is not in a tight loop looks for changes.
	pollPause = 10 * time.Millisecond
	// recordSize is the length of a record in a log.
	recordSize = 100
)

// step is one round of a loop.
type step = func(i int) error

// role prepares the loop of one mount. dir is the shared directory as that mount sees it.
type role func(t *sharingTrial, c *caller, dir string, mount int) step

// sharingTrial is a trial of the sharing workloads.
type sharingTrial struct {
	*trial
	directories int          // how many it has used
	open        []descriptor // to be closed after the current measurement
	ratesAlone  map[string]Sample
}

func newSharingTrial(base *trial) *sharingTrial {
	return &sharingTrial{trial: base, ratesAlone: map[string]Sample{}}
}

// sharing measures writers alone, and while the trial's other mounts use the same files.
func sharing(base *trial) {
	t := newSharingTrial(base)
	t.besideReaders("append 100 bytes", 1, appendRecords, followLog)
	t.besideReaders("save by rename", 1, saveByRename, readSavedFile)
	t.besideReaders("replace a symlink", 1, replaceSymlink, readSymlink)
	t.allWriters("create + rename + unlink", "in one directory", churnNames)
	if len(t.mounts) == 2 {
		removeFreshFiles(t)
	}
	t.checkLog(t.allWriters("append 100 bytes", "to one file", appendRecords))
}

// openLog opens the log until the end of the current measurement.
func (t *sharingTrial) openLog(c *caller, dir string, flags int) (log descriptor) {
	t.do(func() (err error) {
		if log, err = c.open(dir+"/log", flags); err == nil {
			t.open = append(t.open, log)
		}
		return err
	})
	return log
}

func appendRecords(t *sharingTrial, c *caller, dir string, _ int) step {
	log := t.openLog(c, dir, unix.O_WRONLY|unix.O_CREAT|unix.O_APPEND)
	return func(int) error { return log.write(page[:recordSize]) }
}

// checkLog fails the trial if records that all mounts appended have overwritten each other.
func (t *sharingTrial) checkLog(o outcome) {
	t.do(func() error {
		info, err := os.Stat(o.dir + "/log")
		if err == nil && info.Size() != int64(o.allRounds())*recordSize {
			return fmt.Errorf("the log has %d bytes after %d appends of %d", info.Size(), o.allRounds(), recordSize)
		}
		return err
	})
}

func followLog(t *sharingTrial, c *caller, dir string, _ int) step {
	log := t.openLog(c, dir, unix.O_RDONLY)
	return func(int) error {
		_, err := log.read()
		return err
	}
}

func saveByRename(t *sharingTrial, c *caller, dir string, _ int) step {
	save := func(int) error {
		if err := c.writeFile(dir+"/tmp", page); err != nil {
			return err
		}
		return c.rename(dir+"/tmp", dir+"/file")
	}
	t.do(t.repeat(1, save))
	return save
}

func readSavedFile(_ *sharingTrial, c *caller, dir string, _ int) step {
	return func(int) error {
		data, err := c.readFile(dir + "/file")
		if err == nil && !bytes.Equal(data, page) {
			return fmt.Errorf("read %d bytes that are not the saved file", len(data))
		}
		return err
	}
}

func replaceSymlink(t *sharingTrial, c *caller, dir string, _ int) step {
	replace := func(i int) error {
		if err := c.symlink(fmt.Sprint(i), dir+"/tmp"); err != nil {
			return err
		}
		return c.rename(dir+"/tmp", dir+"/current")
	}
	t.do(t.repeat(1, replace))
	return replace
}

func readSymlink(_ *sharingTrial, c *caller, dir string, _ int) step {
	return func(int) error { return c.readlink(dir + "/current") }
}

func churnNames(_ *sharingTrial, c *caller, dir string, mount int) step {
	return func(i int) error {
		file := fmt.Sprint(dir, "/", mount, "-", i)
		if err := c.writeFile(file, nil); err != nil {
			return err
		}
		if err := c.rename(file, file+".new"); err != nil {
			return err
		}
		return c.unlink(file + ".new")
	}
}

// outcome is the result of mounts that ran at the same time.
type outcome struct {
	dir     string
	total   Sample // the rate of all mounts together
	rounds  []int  // by mount
	callers []*caller
}

func (o outcome) allRounds() (all int) {
	for _, n := range o.rounds {
		all += n
	}
	return all
}

// rate returns the rate of a mount that made the given number of rounds.
func (o outcome) rate(rounds int) Sample {
	s := o.total
	s.Value *= float64(rounds) / float64(o.allRounds())
	return s
}

// play runs each role on a mount of its own. They share a new directory, so
// that no measurement inherits the state of an earlier one.
func (t *sharingTrial) play(roles ...role) outcome {
	t.settle()
	t.directories++
	dir := fmt.Sprint("/", t.directories)
	t.do(func() error { return os.Mkdir(t.dir+dir, 0o755) })
	o := outcome{dir: t.dir + dir, callers: newCallers(len(roles))}
	var loops []step
	for i, prepare := range roles {
		loops = append(loops, prepare(t, o.callers[i], t.mounts[i]+dir, i))
		o.callers[i].calls = nil
	}
	o.rounds, o.total = t.concurrently(loops...)
	t.closeLogs()
	return o
}

func (t *sharingTrial) closeLogs() {
	for _, d := range t.open {
		t.err = errors.Join(t.err, d.close())
	}
	t.open = nil
}

// alone returns the rate of a writer without other mounts. It measures each writer once.
func (t *sharingTrial) alone(name string, writer role) Sample {
	if _, ok := t.ratesAlone[name]; !ok {
		t.ratesAlone[name] = t.play(writer).total
		t.record(ops(t.prefix()+name+", alone"), t.ratesAlone[name])
	}
	return t.ratesAlone[name]
}

// prefix distinguishes the rows of more than two mounts.
func (t *sharingTrial) prefix() string {
	if len(t.mounts) == 2 {
		return ""
	}
	return fmt.Sprint(len(t.mounts), " mounts: ")
}

// recordShared records a rate, and its ratio to the rate alone in the same trial.
func (t *sharingTrial) recordShared(name string, s, alone Sample) {
	t.record(ops(name), s)
	s.Value /= alone.Value
	t.record(Metric{Name: name + ", of the rate alone", Unit: "ratio"}, s)
}

// besideReaders measures n writers beside readers that pause, and beside readers that do not.
// It returns the writers' part of both outcomes.
func (t *sharingTrial) besideReaders(name string, n int, writer, reader role) []outcome {
	alone := t.alone(name, writer)
	pausing := func(t *sharingTrial, c *caller, dir string, mount int) step {
		read := reader(t, c, dir, mount)
		return func(i int) error {
			time.Sleep(pollPause)
			return read(i)
		}
	}
	measure := func(name string, reader role) outcome {
		o := t.play(append(slices.Repeat([]role{writer}, n), slices.Repeat([]role{reader}, len(t.mounts)-n)...)...)
		writers := outcome{dir: o.dir, rounds: o.rounds[:n]}
		t.recordShared(name, o.rate(writers.allRounds()), alone)
		t.record(ops(name+": slowest reader"), o.rate(slices.Min(o.rounds[n:])))
		t.recordCalls(name+": writer's calls", o.total, o.callers[:n]...)
		t.recordCalls(name+": readers' calls", o.total, o.callers[n:]...)
		return writers
	}
	return []outcome{
		measure(t.prefix()+name+", polled every 10 ms", pausing),
		measure(t.prefix()+name+", polled without pause", reader),
	}
}

// allWriters measures the same writer on every mount.
func (t *sharingTrial) allWriters(name, where string, writer role) outcome {
	alone := t.alone(name, writer)
	o := t.play(slices.Repeat([]role{writer}, len(t.mounts))...)
	name = t.prefix() + name + " " + where
	t.recordShared(name+", all mounts together", o.total, alone)
	t.recordShared(name+", slowest mount", o.rate(slices.Min(o.rounds)), alone)
	t.recordCalls(name+": calls", o.total, o.callers...)
	return o
}

func removeFreshFiles(t *sharingTrial) {
	remove := func(mount string) Sample {
		t.settle()
		t.do(t.command("mkdir", "fresh"))
		t.do(t.repeat(t.cfg.Files, func(i int) error { return os.WriteFile(fmt.Sprint(t.dir, "/fresh/", i), nil, 0o644) }))
		return perSecond(t.cfg.Files, t.observe(t.command("rm", "-rf", mount+"/fresh")))
	}
	// One removal takes a fraction of a second, so the median of several is used.
	var own, others [5]Sample
	for i := range own {
		own[i], others[i] = remove(t.dir), remove(t.mounts[1])
	}
	median := func(samples []Sample) Sample {
		slices.SortFunc(samples, func(a, b Sample) int { return cmp.Compare(a.Value, b.Value) })
		return samples[len(samples)/2]
	}
	alone := median(own[:])
	t.record(ops("remove own new files"), alone)
	t.recordShared("remove another mount's new files", median(others[:]), alone)
}
