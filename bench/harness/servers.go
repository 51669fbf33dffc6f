package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

const metaRole, chunkRole = "metaserver", "chunkserver"

// separateServers is a cluster whose servers are started one by one.
type separateServers struct {
	*cluster
	dir       string
	nodes     int
	addresses []string      // of the chunk servers, then of the metadata servers
	enter     []string      // runs a command in the servers' network namespace
	patience  time.Duration // of await
	running   []*exec.Cmd
}

// startSeparate starts the servers. Clients run through the command enterClients, which may be empty.
func (e *environment) startSeparate(name string, nodes int, addresses, enterServers, enterClients []string) (*separateServers, error) {
	s := &separateServers{dir: filepath.Join(e.dataDir, name), nodes: nodes, addresses: addresses, enter: enterServers, patience: time.Minute}
	s.cluster = &cluster{
		program: e.cfg.programOf(name), files: s.dir, data: filepath.Join(s.dir, "client"),
		prefix: slices.Concat(enterClients, []string{"env", "AGENTDRIVE_SERVERS=" + s.peers(), "AGENTDRIVE_KEY=" + s.keyFile()}),
	}
	e.undo = append(e.undo, func() error { s.kill(); return nil })
	if err := errors.Join(os.MkdirAll(s.data, 0o755), run(s.program, "key", s.keyFile())); err != nil {
		return nil, err
	}
	return s, s.startFounders("healthy")
}

func (s *separateServers) keyFile() string { return filepath.Join(s.dir, "key") }
func (s *separateServers) peers() string   { return strings.Join(s.addresses[s.nodes:2*s.nodes], ",") }

func (s *separateServers) dirOf(role string, id int) string {
	return filepath.Join(s.dir, role, fmt.Sprint(id))
}

func (s *separateServers) start(role string, id int, flags ...string) error {
	address := s.addresses[id-1]
	if role == metaRole {
		address = s.addresses[s.nodes+id-1]
	}
	cmd := command(context.Background(), slices.Concat(s.enter, []string{
		s.program, role, "--id", fmt.Sprint(id), "--listen", address, "--peers", s.peers(), "--key", s.keyFile(), "--data", s.dirOf(role, id),
	}, flags)...)
	log, err := os.OpenFile(filepath.Join(s.dir, fmt.Sprint(role, id, ".log")), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true} // as `up` starts its servers
	if err = cmd.Start(); err == nil {
		s.running = append(s.running, cmd)
	}
	return err
}

func (s *separateServers) startFounders(until string) error {
	for id := 1; id <= s.nodes; id++ {
		if err := errors.Join(s.start(metaRole, id, "--copies", fmt.Sprint(s.nodes)), s.start(chunkRole, id)); err != nil {
			return err
		}
	}
	return s.await(until)
}

func (s *separateServers) await(state string) error {
	return s.run("status", "--wait", "--for", state, "--timeout", s.patience.String())
}

func (s *separateServers) kill() {
	for _, cmd := range s.running {
		_, _ = cmd.Process.Kill(), cmd.Wait() // Wait reports the signal
	}
	s.running = nil
}

// startRemote starts servers in one network namespace for clients in another, which therefore use TLS.
func (e *environment) startRemote(t *target, nodes int) (*cluster, error) {
	servers, clients, err := e.newLink()
	if err != nil {
		return nil, err
	}
	milliseconds, err := roundTrip(clients, servers)
	if err != nil {
		return nil, err
	}
	t.caveat = fmt.Sprintf("The link of %s has a median round trip of %.2f ms.", t.name, milliseconds)
	var addresses []string
	for i := range 2 * nodes {
		addresses = append(addresses, fmt.Sprint(servers.address, ":", 7001+i))
	}
	s, err := e.startSeparate(t.name, nodes, addresses, servers.enter(), clients.enter())
	if err != nil {
		return nil, err
	}
	return s.cluster, nil
}
