//go:build long

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// The states of a mount. Each is also the name of that mount's subtree.
const (
	busy       = "busy"
	logging    = "logging" // it syncs often enough to have a write log
	quiesced   = "quiesced"
	hibernated = "hibernated" // quiesced and then stopped, like the daemon of a guest whose memory is saved
	cutOff     = "cut-off"    // while it has a write log
)

var mountStates = []string{busy, logging, quiesced, hibernated, cutOff}

const syncedRecord = 2000

// stateMount is a token's mount that appends synced records to the file "log".
type stateMount struct {
	dir     string
	pid     int
	synced  atomic.Int64
	stop    func() error // of the writer
	restore func()       // ends the state
}

func (m *stateMount) startWriter(pause time.Duration) {
	var stopped atomic.Bool
	result := make(chan error, 1)
	go func() {
		f, err := os.Create(m.dir + "/log")
		for err == nil && !stopped.Load() {
			if _, err = f.Write(make([]byte, syncedRecord)); err == nil {
				err = f.Sync()
			}
			if err == nil {
				m.synced.Add(1)
			}
			time.Sleep(pause)
		}
		result <- errors.Join(err, f.Close())
	}()
	m.stop = sync.OnceValue(func() error { stopped.Store(true); return <-result })
}

// actionScene is a cluster whose drive "demo" has a mount in each state.
type actionScene struct {
	*growing
	t       *testing.T
	program string // of the servers and mounts
	mounts  map[string]*stateMount
}

func (s *actionScene) install(from string) {
	must(s.t, "/", "cp", "--remove-destination", from, s.program)
}

// on runs a command on the host of one mount.
func (s *actionScene) on(state string, args ...string) cluster.Result {
	return s.c.RunApart(state, append(args, "--data", filepath.Join(s.c.Root, "host-"+state))...)
}

func (s *actionScene) succeed(r cluster.Result) string {
	s.t.Helper()
	if r.Code != 0 {
		s.t.Fatal(r)
	}
	return r.Stdout
}

func newActionScene(t *testing.T, program string) *actionScene {
	s := &actionScene{t: t, program: filepath.Join(t.TempDir(), "agentdrive"), mounts: map[string]*stateMount{}}
	s.install(program)
	s.growing = newEmptyWith(t, s.program)
	s.peers = []int{1, 2, 3}
	for _, id := range s.peers {
		s.start(cluster.Meta, id, "--copies=1", "--groups=2")
	}
	s.start(cluster.Chunk, 1)
	s.do("status", "--wait")
	s.createDrive("demo")
	s.do("server", "lead", "metaserver-3")
	for _, state := range mountStates {
		write(t, s.c.Root+"/first", "first")
		s.do("cp", "first", "demo:/"+state+"/cached")
		token, m := filepath.Join(s.c.Root, state+".token"), &stateMount{dir: filepath.Join(s.c.Root, "m", state), restore: func() {}}
		write(t, token, s.do("token", "create", "demo", "--path", "/"+state, "--labels", "team=red"))
		m.pid = mountedPid(t, s.succeed(s.on(state, "mount", "demo", m.dir, "--allow-other", "--servers", s.peerList(), "--token-file", token, "--json")))
		s.mounts[state] = m
		read(t, m.dir+"/cached")
		pause, records := 100*time.Millisecond, int64(3)
		if state == logging || state == cutOff {
			pause, records = 3*time.Millisecond, 200
		}
		m.startWriter(pause)
		s.c.Eventually("synced writes", func() bool { return m.synced.Load() >= records })
	}
	for _, state := range []string{quiesced, hibernated} {
		noError(t, s.mounts[state].stop())
		s.succeed(s.c.RunApart(state, "quiesce", s.mounts[state].dir))
	}
	s.mounts[cutOff].restore = s.c.Cut(s.mounts[cutOff].pid)
	sleeper := s.mounts[hibernated]
	noError(t, syscall.Kill(sleeper.pid, syscall.SIGSTOP))
	sleeper.restore = sync.OnceFunc(func() { noError(t, syscall.Kill(sleeper.pid, syscall.SIGCONT)) })
	t.Cleanup(sleeper.restore)
	return s
}

// wantSynced checks that a drive has at least the records that each mount had synced.
func (s *actionScene) wantSynced(cat func(path string) string, synced map[string]int64) {
	for state, want := range synced {
		if have := int64(len(cat("/"+state+"/log")) / syncedRecord); have < want {
			s.t.Errorf("%s: %d of %d synced records are left", state, have, want)
		}
	}
}

func (s *actionScene) synced() map[string]int64 {
	synced := map[string]int64{}
	for state, m := range s.mounts {
		synced[state] = m.synced.Load()
	}
	return synced
}

func (s *actionScene) recoverCluster() {
	for _, id := range []int{1, 2} {
		pid := s.pids[fmt.Sprint("metaserver-", id)]
		noError(s.t, syscall.Kill(pid, syscall.SIGKILL))
		s.c.Gone(pid)
	}
	if out := s.do("cluster", "recover", "--force"); strings.Contains(out, "write log") {
		s.t.Errorf("the recovery reports a loss: %s", out)
	}
}

// restore makes a backup, and restores it into a new cluster and over a file that each mount has cached.
func (s *actionScene) restore() {
	synced, backup := s.synced(), s.t.TempDir()
	s.slowly("backup", backup, "--timeout", "3m")
	other := cluster.Start(s.t, cluster.Options{Bin: binary, Groups: 2})
	other.Do("restore", backup)
	s.wantSynced(func(path string) string { return other.Do("cat", "demo:"+path) }, synced)
	write(s.t, s.c.Root+"/second", "second")
	for _, state := range mountStates {
		s.slowly("cp", "second", "demo:/"+state+"/cached")
		s.slowly("restore", backup, "--drive", "demo", "--path", "/"+state+"/cached", "--existing", "overwrite")
	}
}

func (s *actionScene) move() {
	s.slowly("drive", "move", "demo", "--group", fmt.Sprint(3-s.status().Drives[0].Group))
}

func (s *actionScene) rotate() {
	s.slowly("cluster", "rotate-key")
	s.slowly("cluster", "rotate-key", "--finish")
}

func (s *actionScene) revoke() { s.slowly("token", "revoke", "demo", "--labels", "team=red") }

func (s *actionScene) upgrade() {
	s.install(binary)
	for _, id := range s.peers {
		s.stopServer(cluster.Meta, id)
		s.start(cluster.Meta, id, "--copies=1", "--groups=2")
		s.do("status", "--wait")
	}
	s.stopServer(cluster.Chunk, 1)
	s.start(cluster.Chunk, 1)
	s.do("status", "--wait", "--for", "healthy")
	for _, state := range []string{busy, logging, quiesced} {
		s.succeed(s.on(state, "reload"))
	}
}

// Each action of an operator meets a mount in each state, as in the table of docs/operations/daemons.md. No synced
// write may be lost, and a mount either continues or fails with an error.
func TestOperatorActionsMeetMountStates(t *testing.T) {
	cluster.Need(t)
	for _, action := range []struct {
		name   string
		do     func(*actionScene)
		ends   []string
		mayEnd string // depending on whether its session has expired by then
	}{
		{name: "recover", do: (*actionScene).recoverCluster, ends: mountStates},
		{name: "restore", do: (*actionScene).restore},
		{name: "move", do: (*actionScene).move},
		{name: "rotate", do: (*actionScene).rotate, ends: []string{quiesced, hibernated}, mayEnd: cutOff},
		{name: "revoke", do: (*actionScene).revoke, ends: mountStates},
		{name: "upgrade", do: (*actionScene).upgrade},
	} {
		t.Run(action.name, func(t *testing.T) {
			program := binary
			if action.name == "upgrade" {
				program = buildRelease(t, releases[len(releases)-1])
			}
			s := newActionScene(t, program)
			action.do(s)
			for _, state := range mountStates {
				m, ends := s.mounts[state], slices.Contains(action.ends, state)
				m.restore()
				if r := s.c.RunApart(state, "resume", m.dir); (state == quiesced || state == hibernated) && (r.Code != 0) != ends {
					t.Errorf("%s: %v", state, r)
				}
				// A mount that is cut off for longer than its session reports the loss of unsynced writes.
				if err := m.stop(); err != nil && !ends && state != cutOff {
					t.Errorf("%s: the writer failed: %v", state, err)
				}
				err := try(m.dir, "dd", "if=cached", "of=after", "conv=fsync")
				if (err != nil) != ends && state != action.mayEnd {
					t.Errorf("%s: a write after the action: %v", state, err)
				} else if err == nil && s.do("cat", "demo:/"+state+"/after") != "first" {
					t.Errorf("%s: the mount has read or written other bytes", state)
				}
			}
			s.wantSynced(func(path string) string { return s.do("cat", "demo:"+path) }, s.synced())
		})
	}
}
