package harness

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"agentdrive/bench/internal/roundtrip"
)

// HelperCommand is the subcommand of Config.Program that passes its arguments to RunHelper.
const HelperCommand = "bench-helper"

// roundTripTarget is the reference for cold reads.
const roundTripTarget = "roundtrip"

// RunHelper runs one of the processes that the harness starts beside its targets, until ctx ends.
// Those that the harness waits for call ready.
func RunHelper(ctx context.Context, args []string, ready func()) error {
	switch {
	case len(args) == 3 && args[0] == "roundtrip-mount":
		server := command(context.Background(), "/proc/self/exe", HelperCommand, "roundtrip-server")
		server.Stderr = os.Stderr
		return roundtrip.Mount(ctx, args[1], args[2], server, ready)
	case len(args) == 1 && args[0] == "roundtrip-server":
		return roundtrip.Serve()
	case len(args) >= 4 && (args[0] == floorServerRole || args[0] == floorMountRole):
		return runFloorHelper(ctx, args[0], args[1], args[2], args[3:], ready)
	case len(args) >= 2 && args[0] == "relay":
		var s shape
		var err error
		if s.delay, err = time.ParseDuration(args[1]); err == nil && len(args) > 2 {
			s.megabits, err = strconv.Atoi(args[2])
		}
		if err != nil {
			return err
		}
		near, far := os.NewFile(3, "near"), os.NewFile(4, "far")
		go s.relay(near, far)
		go s.relay(far, near)
		ready()
		<-ctx.Done()
		return nil
	}
	return usage("run agentdrive bench", "unknown helper %q", args)
}

// startHelper runs cmd until the environment closes, and waits for its first line.
func (e *environment) startHelper(cmd *exec.Cmd) error {
	var stderr bytes.Buffer
	cmd.Stderr, cmd.SysProcAttr.Pdeathsig = &stderr, syscall.SIGTERM
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	if _, err := bufio.NewReader(stdout).ReadString('\n'); err != nil {
		return fmt.Errorf("%w: %s", cmp.Or(cmd.Wait(), err), &stderr)
	}
	e.undo = append(e.undo, func() error {
		if err := errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()); err != nil {
			return fmt.Errorf("%w: %s", err, &stderr)
		}
		return nil
	})
	return nil
}

// setUpRoundTrip keeps the files on the disk that holds the clusters' data.
func (e *environment) setUpRoundTrip(t *target) error {
	if err := e.mountDataDir(); err != nil {
		return err
	}
	source := filepath.Join(e.dataDir, t.name)
	if err := errors.Join(os.Mkdir(source, 0o755), os.Mkdir(t.dir, 0o755)); err != nil {
		return err
	}
	t.processMark = t.dir
	t.remount = func() error { return evictFiles(source) } // each open drops the mount's pages
	return e.startHelper(command(context.Background(), e.cfg.programOf(t.name), HelperCommand, "roundtrip-mount", source, t.dir))
}
