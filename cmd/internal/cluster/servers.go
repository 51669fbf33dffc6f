//go:build linux

package cluster

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"agentdrive/internal/errs"
)

// runInside runs the servers in this process until ctx ends. The first that
// fails stops the others.
func (s *Supervisor) runInside(ctx context.Context, fail func(error)) {
	var wg sync.WaitGroup
	for _, v := range s.servers {
		logf, err := OpenLog(s.own.LogOf(v.Name()))
		if err != nil {
			fail(err)
			break
		}
		c := s.serverConfig(v.Entry)
		c.Log = logf
		s.setPid(v, os.Getpid(), "")
		wg.Go(func() {
			defer logf.Close()
			err := s.opt.Run(ctx, c)
			s.setPid(v, 0, "stopped")
			if err == nil && ctx.Err() == nil {
				err = errs.E("cluster.run", errs.Other, "exited unexpectedly", nil)
			}
			if err != nil {
				fail(errs.E("cluster.run", errs.Other, v.Name(), err))
			}
		})
	}
	<-ctx.Done()
	wg.Wait()
}

// runChildren keeps one child process for each server until ctx ends.
func (s *Supervisor) runChildren(ctx context.Context, fail func(error)) {
	sp, err := newSpawner(s.lock.File())
	if err != nil {
		fail(err)
		return
	}
	var wg sync.WaitGroup
	for _, v := range s.servers {
		wg.Go(func() {
			p := process{
				name: v.Name(), args: s.opt.Args(s.serverConfig(v.Entry)), pause: s.opt.RespawnDelay,
				runs: func(pid int, last string) { s.setPid(v, pid, last) },
			}
			if err := s.keep(ctx, sp, p); err != nil {
				fail(err)
			}
		})
	}
	wg.Wait()
	<-ctx.Done() // with NoRespawn all servers may be dead: the cluster still exists
	sp.close()
}

// runBeside keeps a process beside the servers until ctx ends.
func (s *Supervisor) runBeside(ctx context.Context, b Beside, fail func(error)) {
	sp, err := newSpawner(s.lock.File(), b.Files...)
	if err != nil {
		fail(err)
		return
	}
	defer sp.close()
	err = s.keep(ctx, sp, process{
		name: b.Name, args: b.Args, pause: besidePause,
		runs: func(pid int, _ string) { s.notePid(b.Name, pid) },
	})
	if err != nil {
		fail(err)
	}
}

// process is a child that is started again when it ends.
type process struct {
	name  string
	args  []string
	pause time.Duration              // before it is started again
	runs  func(pid int, last string) // told that it runs, or (pid 0) how it ended
}

// keep runs p, again and again, until ctx ends. It returns an error when the
// process refuses to start before the cluster ever served: trying again would
// change nothing.
func (s *Supervisor) keep(ctx context.Context, sp *spawner, p process) error {
	logf, err := OpenLog(s.own.LogOf(p.name))
	if err != nil {
		return err
	}
	defer logf.Close()
	for {
		if err := s.pin.Check(); err != nil {
			return err
		}
		out := &lastLines{next: logf}
		cmd, err := sp.start(s.exe, p.args, out)
		if err != nil {
			return err
		}
		p.runs(cmd.Process.Pid, "")
		s.await(ctx, cmd, p.name)
		how := cmd.ProcessState.String()
		p.runs(0, how)
		if ctx.Err() != nil {
			return nil
		}
		s.log.Printf("%s (process %d) ended: %s", p.name, cmd.Process.Pid, how)
		if kind, ok := s.opt.Hope(cmd.ProcessState.ExitCode()); !ok && !s.isReady() {
			return errs.E("cluster.run", kind, p.name+" refused to start: "+out.String(), nil).
				WithHint("its log is " + s.dir.LogOf(p.name))
		}
		if s.opt.NoRespawn {
			return nil
		}
		pause := time.NewTimer(p.pause)
		select {
		case <-ctx.Done():
			pause.Stop()
			return nil
		case <-pause.C:
			s.log.Printf("starting %s again", p.name)
		}
	}
}

// await waits for the end of cmd. When ctx ends first it asks the process to
// stop, and after stopGrace kills it.
func (s *Supervisor) await(ctx context.Context, cmd *exec.Cmd, name string) {
	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait() // ProcessState tells how it ended
		close(ended)
	}()
	select {
	case <-ended:
		return
	case <-ctx.Done():
	}
	_ = cmd.Process.Signal(syscall.SIGTERM) // fails only when it has ended
	grace := time.NewTimer(stopGrace)
	defer grace.Stop()
	select {
	case <-ended:
	case <-grace.C:
		s.log.Printf("%s (process %d) did not stop; killing it", name, cmd.Process.Pid)
		_ = cmd.Process.Kill()
		<-ended
	}
}

// lastLines passes output on to a log and remembers its end, to explain a
// start that failed. Safe for concurrent use.
type lastLines struct {
	next *LogFile

	mu  sync.Mutex // leaf; guards end
	end []byte
}

const rememberBytes = 2 << 10

func (l *lastLines) Write(p []byte) (int, error) {
	l.mu.Lock()
	l.end = append(l.end, p...)
	l.end = l.end[max(0, len(l.end)-rememberBytes):]
	l.mu.Unlock()
	return l.next.Write(p)
}

// String gives the last lines on one line each.
func (l *lastLines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines := strings.Split(strings.TrimSpace(string(l.end)), "\n")
	lines = lines[max(0, len(lines)-5):]
	if len(lines) == 1 {
		return lines[0]
	}
	return fmt.Sprintf("\n%s", strings.Join(lines, "\n"))
}

// Wildcard reports whether addr (HOST:PORT) stands for all addresses of a host.
func Wildcard(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && (host == "" || net.ParseIP(host).IsUnspecified())
}
