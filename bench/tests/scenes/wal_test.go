package scenes

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// connection is a sqlite3 that stays open.
type connection struct {
	s   *scene
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

func (s *scene) connect(path string) *connection {
	r, w, err := os.Pipe()
	s.check(err)
	defer w.Close()
	s.check(r.SetReadDeadline(time.Now().Add(2 * time.Minute)))
	c := &connection{s: s, cmd: exec.Command("sqlite3", "-cmd", ".timeout 60000", path), out: bufio.NewReader(r)}
	c.cmd.Stdout, c.cmd.Stderr = w, w
	c.in, err = c.cmd.StdinPipe()
	s.check(err)
	s.check(c.cmd.Start())
	s.Cleanup(func() {
		c.kill()
		r.Close()
	})
	return c
}

func (c *connection) kill() {
	_ = c.cmd.Process.Kill() // it may have ended
	c.close()
}

func (c *connection) close() {
	c.in.Close()
	_ = c.cmd.Wait() // the tests check its output
}

func (c *connection) send(sql string) { fmt.Fprintf(c.in, "%s;\n.print @\n", sql) }

func (c *connection) result() string {
	c.s.Helper()
	text, err := c.out.ReadString('@')
	if err != nil {
		c.s.Fatalf("%v after %q", err, text)
	}
	return strings.Trim(text, "@\n")
}

func (c *connection) want(sql, pattern string) {
	c.s.Helper()
	c.send(sql)
	if got := c.result(); !regexp.MustCompile("(?s)^" + pattern + "$").MatchString(got) {
		c.s.Fatalf("%s: %q, want %q", sql, got, pattern)
	}
}

const sumAndCheck = "select total(v) from t; pragma integrity_check"

// sharedDatabase returns a connection on each mount to a new database, whose sum is 1.
func (s *scene) sharedDatabase(name string) (a, b *connection) {
	s.check(command(s.a, "sqlite3", name, "pragma journal_mode=wal; create table t(v); insert into t values (1)"))
	a, b = s.connect(s.a+"/"+name), s.connect(s.b+"/"+name)
	b.want(sumAndCheck, "1.0\nok")
	a.want(sumAndCheck, "1.0\nok")
	return a, b
}

func TestWALDatabaseLease(t *testing.T) {
	s := play(t, 1, "sqlite3")
	a, b := s.sharedDatabase("db")

	a.want("begin; insert into t values (2)", "")
	b.send(sumAndCheck)
	named := regexp.MustCompile(`(?s)held +turn +\S+/a .*waiting +turn +\S+/b `)
	s.Eventually("locks names both mounts", func() bool { return named.MatchString(s.Do("locks", "demo")) })
	waiter := s.connect(s.b + "/db")
	waiter.send(sumAndCheck)
	s.check(syscall.Kill(s.pid(s.a), syscall.SIGKILL)) // its keeper starts another daemon
	a.want("insert into t values (4)", "")
	waiter.kill()
	a.want("commit", "")
	if got := b.result(); got != "7.0\nok" {
		t.Fatalf("after the wait: %q", got)
	}

	killed := s.connect(s.a + "/db")
	killed.want("begin; insert into t values (100)", "")
	killed.kill()
	b.want("insert into t values (1)", "")
	b.close()
	a.close() // the last connection checkpoints what it has never read
	s.connect("file:"+s.b+"/db?immutable=1").want(sumAndCheck, "8.0\nok")
}

// The paused mount has one database in a write transaction, one in a read transaction, and one whose log it has filled and emptied.
func TestWALHolderLosesItsSession(t *testing.T) {
	t.Parallel()
	s := play(t, 1, "sqlite3")
	a, b := s.sharedDatabase("open")
	emptiedA, emptiedB := s.sharedDatabase("emptied")
	s.sharedDatabase("read")
	reader := s.connect(s.a + "/read")
	reader.want("begin; select count(*) from sqlite_schema", "1")
	a.want("insert into t values (2); begin; insert into t values (100)", "")
	emptiedA.want("insert into t values (2); pragma wal_checkpoint(truncate)", "0.0.0")
	s.check(command(s.a, "sync", "emptied-wal"))
	daemon := s.pid(s.a)
	s.check(syscall.Kill(daemon, syscall.SIGSTOP))
	defer syscall.Kill(daemon, syscall.SIGCONT)
	a.send("commit")

	b.want("insert into t values (4); "+sumAndCheck, "7.0\nok")
	s.connect(s.b+"/emptied").want(sumAndCheck, "3.0\nok")
	emptiedB.want(sumAndCheck, "3.0\nok")
	s.check(syscall.Kill(daemon, syscall.SIGCONT))
	if got := a.result(); !strings.Contains(got, "I/O error") {
		t.Errorf("the commit of the lost session: %q", got)
	}
	if err := os.Remove(s.a + "/open-wal"); err == nil {
		t.Error("the lost connection could have removed the log")
	}
	a.close()
	s.connect(s.a+"/open").want("insert into t values (1); "+sumAndCheck, "8.0\nok")
	reader.want("select v from t", ".*disk I/O error.*") // not "malformed"
	b.want(sumAndCheck, "8.0\nok")
}

// Two connections of one process overlap their transactions, as a pool of threads does.
func TestWALThreadsGiveUpTheLease(t *testing.T) {
	s := play(t, 1, "sqlite3", "python3")
	s.sharedDatabase("db")
	s.check(command(s.a, "python3", "-c", `
import sqlite3, subprocess, sys, threading
def connect(): return sqlite3.connect('db', isolation_level=None, check_same_thread=False)
def write_then_read(db): db.executescript('insert into t values (0); begin; select count(*) from t')
old, new = connect(), connect()
write_then_read(old)
other = subprocess.Popen(['sqlite3', '-cmd', '.timeout 60000', sys.argv[1], 'insert into t values (2)'])
for _ in range(300): # a transaction that depends on later ones must not make them fail
    new.execute('insert into t values (0)')
while other.poll() is None:
    thread = threading.Thread(target=write_then_read, args=[new])
    thread.start()
    thread.join(.7)
    old.execute('commit')
    thread.join()
    old, new = new, old
sys.exit(other.returncode)`, s.b+"/db"))
	s.connect(s.b+"/db").want(sumAndCheck, "3.0\nok")
}

func TestWALOppositeOrders(t *testing.T) {
	t.Parallel()
	s := play(t, 1, "sqlite3")
	a, _ := s.sharedDatabase("x")
	_, b := s.sharedDatabase("y")
	a.want("attach '"+s.a+"/y' as other; select v from other.t", "1")
	b.want("attach '"+s.b+"/x' as other; select v from other.t", "1")
	for _, c := range []*connection{a, b} {
		c.want("begin; insert into main.t values (1)", "")
	}
	for _, c := range []*connection{a, b} {
		c.send("insert into other.t values (1);\nrollback")
	}
	if got := a.result() + b.result(); !strings.Contains(got, "lock") {
		t.Errorf("the deadlock ended with %q", got)
	}
	a.want(sumAndCheck, "1.0\nok")
}

func TestWALMountWithoutDatabaseLeasesIsExcluded(t *testing.T) {
	t.Parallel()
	s := play(t, 1, "sqlite3")
	strict := s.Mount("demo", "strict", "--strict")
	s.sharedDatabase("shared")
	s.connect(strict+"/own").want("pragma journal_mode=wal; create table t(v)", "wal")
	refused := []*connection{s.connect(strict + "/shared"), s.connect(s.a + "/own")}
	for _, c := range refused {
		c.send("select 1 from t")
	}
	for _, c := range refused {
		if got := c.result(); !strings.Contains(got, "locking protocol") {
			t.Errorf("%v: %q", c.cmd.Args, got)
		}
	}
}
