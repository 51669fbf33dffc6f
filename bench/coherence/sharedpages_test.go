package coherence

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/procs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

var sharedPages = flag.Bool("shared-pages", false, "read through read-only mounts that share the pages of all files")

// mounterMain makes `mounter DIR KEY SERVER...` a mount daemon that shares files of every size.
func mounterMain() {
	if len(os.Args) < 5 || os.Args[1] != "mounter" {
		return
	}
	procs.AddSpare()
	ready := background.NewNotifier(background.ReadyFD)
	key, err := trust.Load(os.Args[3])
	if err == nil {
		err = mounter.Serve(context.Background(), mounter.Config{
			Dir: os.Args[2], Key: key, Servers: os.Args[4:], Network: rpc.TCP{}, Log: slog.Default(), MinSharedSize: new(uint64),
		}, ready.Ready)
	}
	if err != nil {
		ready.Fail(err)
		os.Exit(1)
	}
	os.Exit(0)
}

// sharedViews returns n read-only mounts of the drive that share pages.
func sharedViews(t *testing.T, c *cluster.Cluster, n int) (views []string) {
	box, dir := nstest.Start(t), t.TempDir()
	need.Linux(t, 6, 12)
	need.Check(t, "FUSE passthrough", kernel.CheckSharedPages())
	d := &mounter.Client{Dir: dir, Daemon: background.Spec{
		Args: []string{"mounter", dir, filepath.Join(c.Data, "cluster.key")}, Log: filepath.Join(dir, "log"),
	}}
	for _, s := range c.Status().ByRole(c.Leader().Role) {
		d.Daemon.Args = append(d.Daemon.Args, s.Address)
	}
	t.Cleanup(func() {
		samples, err := d.Metrics(context.Background())
		counts := map[string]float64{}
		for _, s := range samples {
			counts[s.Name] = s.Value
		}
		if counts["agentdrive_shared_pages_opens_total"] == 0 {
			t.Errorf("no open has used shared pages: %v", err)
		}
		t.Logf("%v opens have used shared pages", counts["agentdrive_shared_pages_opens_total"])
		if err := d.Stop(context.Background(), true); err != nil {
			t.Error(err)
		}
		if log, err := os.ReadFile(d.Daemon.Log); err == nil && t.Failed() {
			t.Logf("log of the daemon:\n%s", log)
		}
	})
	token := strings.TrimSpace(c.Do("token", "create", "demo"))
	for i := range n {
		m := mounter.Mount{Sandbox: "s", At: fmt.Sprint("/mnt/", i), Drive: "demo", Path: *subtree, Mode: meta.ReadOnly}
		if err := d.Mount(t.Context(), mounter.Request{Mount: m, PID: box.PID(), Token: token, Workspace: "default"}); err != nil {
			t.Fatal(err)
		}
		views = append(views, fmt.Sprint("/proc/", box.PID(), "/root", m.At))
	}
	return views
}

func TestSharedPages(t *testing.T) {
	needProgram(t)
	history(t, demo(t, 1), 2, Plan{For: 10 * time.Second, Groups: []string{"registers", "mapped", "text", "log"}, views: []string{}})
}
