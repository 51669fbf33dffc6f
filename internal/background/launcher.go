package background

import (
	"context"
	"encoding/json"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"agentdrive/internal/ctl"
	"agentdrive/internal/errs"
)

const opLaunch = "launch"

// ServeLauncher starts the daemons whose Spec.Launcher is socket. They belong to
// this process's container, and so outlive that of the caller. When ctx ends it
// sends them SIGTERM and waits for them.
func ServeLauncher(ctx context.Context, socket string) error {
	var mu sync.Mutex
	var daemons []*os.Process
	signal := func(sig syscall.Signal) int {
		mu.Lock()
		defer mu.Unlock()
		daemons = slices.DeleteFunc(daemons, func(p *os.Process) bool { return p.Signal(sig) != nil })
		return len(daemons)
	}
	server, err := ctl.Listen(socket, func(ctx context.Context, op string, args json.RawMessage) (any, error) {
		var s Spec
		if err := json.Unmarshal(args, &s); err != nil || op != opLaunch {
			return nil, errs.E("launcher", errs.Unsupported, "control operation "+op, err)
		}
		signal(0) // forgets those that have ended
		pid, err := Start(ctx, s)
		if err != nil {
			return nil, err
		}
		p, _ := os.FindProcess(pid) // cannot fail on Unix
		mu.Lock()
		defer mu.Unlock()
		daemons = append(daemons, p)
		return pid, nil
	})
	if err != nil {
		return err
	}
	<-ctx.Done()
	err = server.Close()
	for sig := syscall.SIGTERM; signal(sig) > 0; sig = 0 {
		time.Sleep(50 * time.Millisecond)
	}
	return err
}
