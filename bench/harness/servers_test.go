package harness

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	testcluster "agentdrive/bench/cluster"
)

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// newBenchEnvironment builds the program, and mounts the image for the servers' data.
func newBenchEnvironment(b *testing.B, cfg *Config) *environment {
	program, err := testcluster.Build(b.TempDir())
	must(b, err)
	start := time.Now()
	cfg.Program = program
	cfg.Progress = func(message string) { fmt.Fprintf(os.Stderr, "%4.0fs %s\n", time.Since(start).Seconds(), message) }
	env, err := newEnvironment(cfg)
	must(b, err)
	b.Cleanup(func() { must(b, env.close()) })
	env.dataDir = filepath.Join(env.dir, "data")
	_, err = env.mountExt4(env.dataDir)
	must(b, err)
	return env
}

// separateServers is a cluster of three nodes whose servers are started one by one.
type separateServers struct {
	*cluster
	dir       string
	addresses []string // of three chunk servers, then of the metadata servers
	enter     []string // runs a command in the servers' network namespace
	running   []*exec.Cmd
}

// startSeparate starts the servers. Clients run through the command enterClients, which may be empty.
func (e *environment) startSeparate(name string, addresses, enterServers, enterClients []string) (*separateServers, error) {
	s := &separateServers{dir: filepath.Join(e.dataDir, name), addresses: addresses, enter: enterServers}
	s.cluster = &cluster{
		program: e.cfg.Program, data: filepath.Join(s.dir, "client"),
		prefix: slices.Concat(enterClients, []string{"env", "AGENTDRIVE_SERVERS=" + s.peers(), "AGENTDRIVE_KEY=" + s.keyFile()}),
	}
	e.undo = append(e.undo, func() error { s.kill(); return nil })
	if err := cmp.Or(os.MkdirAll(s.data, 0o755), run(s.program, "key", s.keyFile())); err != nil {
		return nil, err
	}
	return s, s.startFounders("healthy")
}

func (s *separateServers) keyFile() string { return filepath.Join(s.dir, "key") }
func (s *separateServers) peers() string   { return strings.Join(s.addresses[3:6], ",") }

func (s *separateServers) dirOf(role string, id int) string {
	return filepath.Join(s.dir, role, fmt.Sprint(id))
}

func (s *separateServers) start(role string, id int, flags ...string) error {
	address := s.addresses[id-1]
	if role == testcluster.Meta {
		address = s.addresses[id+2]
	}
	cmd := command(context.Background(), slices.Concat(s.enter, []string{
		s.program, role, "--id", fmt.Sprint(id), "--listen", address, "--peers", s.peers(), "--key", s.keyFile(), "--data", s.dirOf(role, id),
	}, flags)...)
	log, err := os.OpenFile(filepath.Join(s.dir, fmt.Sprint(role, id, ".log")), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stderr, cmd.SysProcAttr.Pdeathsig = log, syscall.SIGKILL
	if err = cmd.Start(); err == nil {
		s.running = append(s.running, cmd)
	}
	return err
}

func (s *separateServers) startFounders(until string) error {
	for id := 1; id <= 3; id++ {
		if err := cmp.Or(s.start(testcluster.Meta, id), s.start(testcluster.Chunk, id)); err != nil {
			return err
		}
	}
	return s.await(until)
}

func (s *separateServers) await(state string) error {
	return s.run("status", "--wait", "--for", state, "--timeout", "10m")
}

func (s *separateServers) kill() {
	for _, cmd := range s.running {
		_, _ = cmd.Process.Kill(), cmd.Wait() // Wait reports the signal
	}
	s.running = nil
}
