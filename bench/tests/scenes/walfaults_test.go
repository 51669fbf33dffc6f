package scenes

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

var (
	walSeed   = flag.Uint64("wal.seed", 1, "chooses the faults of the WAL tests")
	walPython = flag.String("wal.python", "python3", "the Python of every second worker, for another version of SQLite")
)

// walWorker is a running testdata/walworker.py.
type walWorker struct {
	cmd  *exec.Cmd
	stop io.Closer
	out  bytes.Buffer
}

// walScene has two workers on each of its mounts.
type walScene struct {
	*scene
	rng     *rand.Rand
	mounts  []string
	workers []*walWorker
	started int
	commits []string
}

func (s *walScene) startWorker(i int) {
	s.started++
	python := []string{"python3", *walPython}[i%2]
	w := &walWorker{cmd: exec.Command(python, "testdata/walworker.py", s.mounts[i/2]+"/db", fmt.Sprint(s.started), fmt.Sprint(s.rng.Uint64()))}
	w.cmd.Stdout, w.cmd.Stderr = &w.out, &w.out
	var err error
	w.stop, err = w.cmd.StdinPipe()
	s.check(err)
	s.check(w.cmd.Start())
	s.workers[i] = w
}

// endWorker checks a worker's output.
func (s *walScene) endWorker(i int, kill bool) {
	w := s.workers[i]
	if kill {
		s.check(w.cmd.Process.Kill())
	}
	w.stop.Close()
	if err := w.cmd.Wait(); err != nil && !kill {
		s.Errorf("worker %d: %v", i, err)
	}
	for line := range strings.Lines(w.out.String()) {
		key, isCommit := strings.CutPrefix(line, "commit ")
		switch {
		case !strings.HasSuffix(line, "\n"):
		case isCommit:
			s.commits = append(s.commits, key)
		case strings.HasPrefix(line, "error "):
			s.Logf("worker %d: %s", i, line)
		default:
			s.Errorf("worker %d: %s", i, line)
		}
	}
}

func (s *walScene) pause(pid int, d time.Duration) {
	s.check(syscall.Kill(pid, syscall.SIGSTOP))
	time.Sleep(d) // the length of the fault
	s.check(syscall.Kill(pid, syscall.SIGCONT))
}

// crash kills a daemon with its keeper and its workers, and aborts the connection as the death of the host would.
// A daemon that waits for the kernel to write back pages cannot exit before that.
func (s *walScene) crash(mount string, workers ...*walWorker) {
	daemon := s.pid(mount)
	group, err := syscall.Getpgid(daemon)
	if err != nil || group == syscall.Getpgrp() {
		s.Fatalf("process %d has no group of its own: %v", daemon, err)
	}
	s.check(syscall.Kill(-group, syscall.SIGKILL))
	for _, w := range workers { // otherwise one could create a database in the bare directory
		s.check(w.cmd.Process.Kill())
	}
	_ = syscall.Unmount(mount, syscall.MNT_FORCE) // it aborts, even if open files keep the mount busy
	s.Gone(daemon)
}

func (s *walScene) strike(number int) (what string) {
	i := s.rng.IntN(len(s.workers))
	mount, brief := s.mounts[i/2], time.Duration(s.rng.IntN(800))*time.Millisecond
	switch kind := s.rng.IntN(6); {
	case number%50 == 25:
		s.pause(s.pid(mount), 20*time.Second)
		return "paused a mount beyond its session"
	case kind == 0:
		s.endWorker(i, true)
		s.startWorker(i)
		return "killed a worker"
	case kind == 1:
		s.pause(s.workers[i].cmd.Process.Pid, brief)
		return "paused a worker"
	case kind == 2:
		s.pause(s.pid(mount), brief)
		return "paused a mount"
	case kind == 3:
		s.check(syscall.Kill(s.pid(mount), syscall.SIGKILL))
		s.Eventually("the next daemon serves", func() bool { return s.Cluster.Run("stats", mount).Code == 0 })
		return "killed a daemon"
	case kind == 4:
		s.WaitFor("serving")
		s.pause(s.Leader().Pid, time.Second+brief)
		return "paused the leader"
	}
	s.crash(mount, s.workers[i], s.workers[i^1])
	s.endWorker(i, true)
	s.endWorker(i^1, true)
	s.Cluster.Run("umount", "--force", mount)
	s.Do("mount", "demo", mount)
	s.startWorker(i)
	s.startWorker(i ^ 1)
	return "killed a mount"
}

func TestWALUnderFaults(t *testing.T) { playWALFaults(t, 12) }

func playWALFaults(t *testing.T, faults int) {
	cluster.Need(t, "sqlite3", "python3")
	s := &walScene{scene: start(t, cluster.Options{Nodes: 3}), rng: rand.New(rand.NewPCG(*walSeed, 0))}
	s.mounts, s.workers = []string{s.a, s.b, s.Mount("demo", "c")}, make([]*walWorker, 6)
	s.check(command(s.a, "sqlite3", "db", "pragma journal_mode=wal; create table counter(n); insert into counter values (0); create table log(key unique, data)"))
	for i := range s.workers {
		s.startWorker(i)
	}
	for number := 0; number < faults && !t.Failed(); number++ {
		time.Sleep(time.Duration(300+s.rng.IntN(600)) * time.Millisecond) // the workers run between two faults
		t.Log(number, s.strike(number))
	}
	for i := range s.workers {
		s.endWorker(i, false)
	}
	out, err := output(s.Mount("demo", "fresh"), "sqlite3", "db", "pragma integrity_check; select n - (select count(*) from log) from counter; select key from log")
	if err != nil || !strings.HasPrefix(out, "ok\n0\n") || len(s.commits) < faults {
		t.Fatalf("after %d commits: %.200q, %v", len(s.commits), out, err)
	}
	for _, key := range s.commits {
		if !strings.Contains(out, "\n"+key) {
			t.Fatalf("commit %s is lost", key)
		}
	}
	t.Log(len(s.commits), "commits")
}
