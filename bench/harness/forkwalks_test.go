package harness

import (
	"flag"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	testcluster "agentdrive/bench/cluster"
	"agentdrive/fuseclient"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
)

var (
	walkedFiles = flag.Int("walks.files", 200_000, "files of the drive in BenchmarkForkWalks")
	walkedForks = flag.Int("walks.forks", 50, "its forks, which are walked at once")
)

// BenchmarkForkWalks reads the attributes of every file in many forks at once, as `git status` does, and
// then kills all servers. Each fork has a mount's client with a token, but no kernel.
func BenchmarkForkWalks(b *testing.B) {
	c := newCapacityBench(b, "Walks of forks", "forks")
	c.addDrives(1)
	c.addFiles(*walkedFiles)
	var clients []*fuseclient.Client
	c.do(c.repeat(*walkedForks, func(i int) error {
		client, err := c.openFork(fmt.Sprint("fork-", i))
		clients = append(clients, client)
		return err
	}))
	must(b, c.err)
	inAllForks := func(name string, work func(*fuseclient.Client) error) {
		c.value(name, "s", c.observe(func() error {
			var all errgroup.Group
			for _, client := range clients {
				all.Go(func() error { return work(client) })
			}
			return all.Wait()
		}).Value)
	}
	inAllForks("walk", func(client *fuseclient.Client) error { return walkTree(client, client.RootIno()) })
	c.reportLeases(clients, "")

	c.servers.kill()
	c.do(func() error { return c.servers.startFounders("serving") })
	inAllForks("from the restart until every fork has synced a change", func(client *fuseclient.Client) error {
		if _, err := client.Exec(&meta.Make{Parent: client.RootIno(), Name: "new", Mode: meta.ModeRegular | 0o644}); err != nil {
			return err
		}
		return client.Sync(c.ctx)
	})
	c.reportLeases(clients, " after that")
	inAllForks("unmount", func(client *fuseclient.Client) error { return client.Close(c.ctx) })
	fmt.Print(c.report.Markdown())
	must(b, c.err)
}

func (c *capacityBench) openFork(name string) (*fuseclient.Client, error) {
	if err := c.servers.run("drive", "fork", driveName(0), name); err != nil {
		return nil, err
	}
	token, err := output(c.ctx, "", nil, c.servers.commandLine("token", "create", name)...)
	if err != nil {
		return nil, err
	}
	return fuseclient.Open(c.ctx, fuseclient.Config{
		Servers: strings.Split(c.servers.peers(), ","), Network: rpc.TCP{}, Token: strings.TrimSpace(string(token)),
		MaxFiles: 2 * *walkedFiles, Log: slog.New(slog.DiscardHandler),
	})
}

func (c *capacityBench) reportLeases(clients []*fuseclient.Client, when string) {
	cached, largest := 0, 0.0
	for _, client := range clients {
		cached += client.Stats().ReadLeases
	}
	for id := 1; id <= c.servers.nodes; id++ {
		largest = max(largest, residentMiB(c.servers.dirOf(testcluster.Meta, id)))
	}
	c.value("files that the mounts cache"+when, "count", float64(cached))
	c.value("leases on the leader"+when, "count", c.metricSum("agentdrive_meta_leases"))
	c.value("memory of the largest metadata server"+when, "MiB", largest)
}

func walkTree(client *fuseclient.Client, dir meta.Ino) error {
	for list := (meta.ReadDir{Dir: dir, Limit: 256, Plus: true}); ; {
		res, err := client.Exec(new(list))
		if err != nil {
			return err
		}
		page := res.(*meta.DirResult)
		for _, e := range page.Entries {
			if e.Attr.IsDir() {
				if err := walkTree(client, e.Attr.Ino); err != nil {
					return err
				}
			}
			list.Cookie = e.Cookie
		}
		if page.EOF {
			return nil
		}
	}
}
