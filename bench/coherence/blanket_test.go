package coherence

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
)

// The drive's only mount has the blanket lease, beside a client that takes no leases, as MCP and S3 do.
// The leader is killed, and later a second mount makes the first list its leases.
func TestBlanketLease(t *testing.T) {
	needProgram(t)
	c := demo(t, 3)
	only := c.Mount("demo", "only", "--allow-other")
	for i := range 1100 { // more leases than core.Config.BlanketAfter
		if err := os.WriteFile(filepath.Join(only, fmt.Sprint("filler-", i)), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	c.Eventually("the blanket lease", func() bool { return hasBlanketLease(c) })
	// Without a lease, the kernel caches no page, and so has no coherent mappings.
	groups := []string{"names", "claims", "tree", "text", "log", "locks"}
	p := Plan{Mounts: []string{only, mountWithoutLeases(t, c)}, For: 10 * time.Second, Groups: groups}
	during(t, c, 0, p, sync.OnceFunc(func() { c.Signal(c.Leader(), syscall.SIGKILL) }))
	c.Eventually("the blanket lease at the new leader", func() bool { return hasBlanketLease(c) })
	during(t, c, 0, p, sync.OnceFunc(func() { c.Mount("demo", "second") }))
	c.Eventually("the end of the blanket lease", func() bool { return !hasBlanketLease(c) })
}

func hasBlanketLease(c *cluster.Cluster) bool {
	for _, s := range c.Status().Servers {
		if s.Leader {
			r, err := http.Get("http://" + s.Address + "/metrics")
			if err != nil {
				return false
			}
			defer r.Body.Close()
			text, err := io.ReadAll(r.Body)
			return err == nil && strings.Contains(string(text), "agentdrive_meta_blanket_leases{group=\"1\"} 1\n")
		}
	}
	return false
}

// mountWithoutLeases serves a mount from this process, since the program has no such option.
func mountWithoutLeases(t *testing.T, c *cluster.Cluster) (dir string) {
	key, err := trust.Load(filepath.Join(c.Data, "cluster.key"))
	if err != nil {
		t.Fatal(err)
	}
	cfg := fuseclient.Config{Network: rpc.TCP{}, Key: key, Drive: "demo", NoLeases: true, Log: slog.New(slog.DiscardHandler)}
	for _, s := range c.Status().Servers {
		if s.Role == cluster.Meta {
			cfg.Servers = append(cfg.Servers, s.Address)
		}
	}
	client, err := fuseclient.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	dir = t.TempDir()
	mount, err := kernel.New(client, kernel.Config{Dir: dir, Root: client.RootIno(), AllowOther: true, Locks: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		mount.Abort()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := client.Close(ctx); err != nil {
			t.Error(err)
		}
	})
	return dir
}
