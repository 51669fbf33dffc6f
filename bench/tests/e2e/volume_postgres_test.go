//go:build long

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/volumes/attach"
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
// stopped by kill -9 of the volume's daemon. The next holder loses the volume to a steal,
// of which it does not learn.
func TestPostgresOnVolumeSurvivesKills(t *testing.T) {
	cluster.Need(t)
	installed, err := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(installed) == 0 {
		t.Fatalf("PostgreSQL is not installed: %v", err)
	}
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3})
	v := newVolume(t, c, "db", "1GiB")
	daemon := v.attach(v.dir).Pid
	p := postgres{t: t, bin: installed[0], home: c.Root + "/pg", data: v.dir}
	check(t, os.Chmod(filepath.Dir(c.Root), 0o755))
	must(t, "/", "install", "-d", "-o", "postgres", p.home, p.data)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(must(t, p.home, "tail", "log"))
		}
	})
	p.do("initdb", "--data-checksums")
	server := p.start()
	t.Cleanup(func() { try(p.home, p.command("pg_ctl", "stop", "-m", "immediate")...) })
	p.do("pgbench", "--initialize", "--scale", "2")

	committed := p.benchUntil(c, func(progress func()) {
		c.Kill(c.Leader())
		progress()
		c.Kill(c.Server(cluster.Chunk, 2))
		progress()
		c.KillWithHolder(daemon)
	})
	awaitReaped(c, server)
	v.attach(v.dir) // replays the journal
	v.do("detach")
	v.fsck()

	victim := v.elsewhere()
	var attached attach.Attachment
	r := c.RunApart("victim", append([]string{"volume", "attach", v.name, victim.dir, "--json"}, victim.flags...)...)
	check(t, json.Unmarshal([]byte(r.Stdout), &attached))
	p.data = victim.dir
	server = p.start()
	p.expect(committed)
	committed = p.benchUntil(c, func(func()) {
		c.CutExcept(attached.Pid, c.Status().ByRole(cluster.Chunk)...)
		time.Sleep(400 * time.Millisecond) // the cut stops incoming packets only after the next fold has sent one
		v.attach(v.dir, "--steal")
		c.KillWithHolder(attached.Pid)
	})
	awaitReaped(c, server)
	p.data = v.dir
	p.start()
	p.expect(committed)
}

// awaitReaped also waits for the end of a zombie, which PostgreSQL takes for a running server.
func awaitReaped(c *cluster.Cluster, pid int) {
	c.Eventually("end of the database server", func() bool { return syscall.Kill(pid, 0) != nil })
}

// benchUntil runs pgbench until the faults end it, and returns how many transactions the
// database has acknowledged in its life.
func (p postgres) benchUntil(c *cluster.Cluster, faults func(progress func())) int {
	before, ended := p.transactions(), make(chan cluster.Result, 1)
	go func() {
		command := p.command("pgbench", "--no-vacuum", "--client", "4", "--time", "600")
		ended <- cluster.Exec(context.Background(), p.home, workLimit, nil, command...)
	}()
	progress := func() {
		goal := p.transactions() + 2000
		c.Eventually("more transactions", func() bool { return p.transactions() > goal })
	}
	progress()
	faults(progress)
	result := <-ended
	_, summary, _ := strings.Cut(result.Stdout, "actually processed:")
	var committed int
	if _, err := fmt.Sscan(summary, &committed); err != nil || committed < 1900 {
		p.t.Fatal(result)
	}
	return before + committed
}

func (p postgres) expect(committed int) {
	stored := p.transactions()
	p.t.Logf("%d transactions were committed, %d are stored", committed, stored)
	if stored < committed {
		p.t.Error("transactions are lost")
	}
	if off := p.number("select (select sum(abalance) from pgbench_accounts) - (select sum(delta) from pgbench_history)"); off != 0 {
		p.t.Errorf("the accounts differ from the history by %d", off)
	}
}
