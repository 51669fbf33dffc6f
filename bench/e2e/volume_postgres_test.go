//go:build long

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// postgres is a database server whose data is on a volume.
type postgres struct {
	t         *testing.T
	bin, home string // home is on the host's disk: socket and logs
	data      string
}

func (p postgres) command(program string, args ...string) []string {
	return append([]string{
		"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "env",
		"PGHOST=" + p.home, "PGDATA=" + p.data, "HOME=" + p.home, p.bin + "/" + program,
	}, args...)
}

func (p postgres) do(program string, args ...string) string {
	p.t.Helper()
	return strings.TrimSpace(must(p.t, p.home, p.command(program, args...)...))
}

// start returns the pid of the server.
func (p postgres) start() int {
	p.do("pg_ctl", "start", "-l", p.home+"/log", "-o", "-c listen_addresses= -c restart_after_crash=off -k "+p.home)
	pid, err := strconv.Atoi(strings.Fields(read(p.t, p.data+"/postmaster.pid"))[0])
	check(p.t, err)
	return pid
}

func (p postgres) number(query string) int {
	n, err := strconv.Atoi(p.do("psql", "-Atc", query))
	check(p.t, err)
	return n
}

func (p postgres) transactions() int { return p.number("select count(*) from pgbench_history") }

// pgbench runs through kill -9 of the leader and of a chunk server, and is then
// stopped by kill -9 of the volume's daemon.
func TestPostgresOnVolumeSurvivesKills(t *testing.T) {
	fit(t)
	installed, err := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(installed) == 0 {
		t.Fatalf("PostgreSQL is not installed: %v", err)
	}
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3})
	v := newVolume(t, c, "db", "1GiB")
	daemon := v.attach(v.dir).Pid
	p := postgres{t: t, bin: installed[0], home: c.Root + "/pg", data: v.dir + "/data"}
	check(t, os.Chmod(filepath.Dir(c.Root), 0o755))
	must(t, "/", "install", "-d", "-o", "postgres", p.home, p.data)
	p.do("initdb", "--data-checksums")
	server := p.start()
	t.Cleanup(func() { try(p.home, p.command("pg_ctl", "stop", "-m", "immediate")...) })
	p.do("pgbench", "--initialize", "--scale", "2")

	ended := make(chan cluster.Result, 1)
	go func() {
		ended <- cluster.Exec(context.Background(), p.home, workLimit, nil, p.command("pgbench", "--client", "4", "--time", "600")...)
	}()
	progress := func() {
		goal := p.transactions() + 1000
		c.Eventually("more transactions", func() bool { return p.transactions() > goal })
	}
	progress()
	c.Kill(c.Leader())
	progress()
	c.Kill(c.Server(cluster.Chunk, 2))
	progress()
	c.KillWithHolder(daemon)
	result := <-ended
	_, summary, _ := strings.Cut(result.Stdout, "actually processed:")
	var committed int
	if _, err := fmt.Sscan(summary, &committed); err != nil || committed < 2900 {
		t.Fatal(result)
	}
	c.Gone(server)

	v.attach(v.dir) // replays the journal
	v.do("detach")
	v.fsck()
	v.attach(v.dir)
	p.start()
	if stored := p.transactions(); stored < committed {
		t.Errorf("%d transactions were committed, %d are stored", committed, stored)
	}
	if off := p.number("select (select sum(abalance) from pgbench_accounts) - (select sum(delta) from pgbench_history)"); off != 0 {
		t.Errorf("the accounts differ from the history by %d", off)
	}
	t.Logf("%d transactions committed, %d stored", committed, p.transactions())
}
