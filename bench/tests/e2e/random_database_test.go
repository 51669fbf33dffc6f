package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// randomDatabase is SQLite in WAL mode. A long-lived connection on the first mount commits rows. Short-lived
// readers run beside it, and short-lived writers on the second mount. Each commit that was reported must stay.
type randomDatabase struct {
	*randomRun
	drive      *randomDrive
	server     *sqliteConnection
	background *backgroundLoop

	mu       sync.Mutex // guards the fields below
	serial   int
	reported []string
}

const (
	databaseFile = "/rows.db"
	selectRows   = "select key from t"
)

func startDatabase(r *randomRun, d *randomDrive) randomProgram {
	db := &randomDatabase{randomRun: r, drive: d}
	_, err := db.once(0)("pragma journal_mode=wal; create table t(key unique, padding)")
	noError(r.t, err)
	db.connect()
	db.background = r.repeat(func() error {
		for _, step := range []func() error{db.commitOnServer, db.readBesideServer, db.commitOnServer, db.commitOnOtherMount} {
			if err := step(); err != nil {
				return err
			}
		}
		return nil
	})
	return db
}

func sqliteCommand(path string) []string {
	return []string{"sqlite3", "-cmd", ".timeout 60000", "-cmd", "pragma synchronous=full", path}
}

// once returns a function that runs statements in a new process on a mount.
func (db *randomDatabase) once(mount int) func(string) (string, error) {
	return func(sql string) (string, error) {
		return output("/", append(sqliteCommand(db.drive.mounts[mount]+programDir+databaseFile), sql)...)
	}
}

func (db *randomDatabase) commit(run func(string) (string, error)) error {
	db.mu.Lock()
	db.serial++
	key := fmt.Sprint("row", db.serial)
	db.mu.Unlock()
	if out, err := run(fmt.Sprintf("insert into t values ('%s', randomblob(100))", key)); err != nil || out != "" {
		return errors.Join(fmt.Errorf("commit of %s: %s", key, out), err)
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	db.reported = append(db.reported, key)
	return nil
}

func (db *randomDatabase) commitOnServer() error     { return db.commit(db.server.run) }
func (db *randomDatabase) commitOnOtherMount() error { return db.commit(db.once(1)) }
func (db *randomDatabase) readBesideServer() error   { return db.read(db.once(0)) }

var errCommitLost = errors.New("a reported commit is missing")

func (db *randomDatabase) read(run func(string) (string, error)) error {
	hasRows := db.rowCheck()
	out, err := run(selectRows)
	if err != nil {
		return err
	}
	return hasRows(out)
}

// rowCheck returns a check that the output of selectRows has all rows that were reported before this call.
func (db *randomDatabase) rowCheck() func(string) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	want := slices.Clone(db.reported)
	return func(out string) error {
		got := strings.Fields(out)
		if missing := slices.DeleteFunc(slices.Clone(want), func(key string) bool { return slices.Contains(got, key) }); len(missing) > 0 {
			return fmt.Errorf("%w: %v of %d rows", errCommitLost, missing, len(want))
		}
		return nil
	}
}

func (db *randomDatabase) advance() { db.background.advance() }

// expectation opens a copy, so that the version stays as it is.
func (db *randomDatabase) expectation() func(string) {
	hasRows := db.rowCheck()
	return func(dir string) {
		db.t.Helper()
		out := must(db.t, "/", "sqlite3", db.copyOf(dir)+databaseFile, "pragma integrity_check; "+selectRows)
		if !strings.HasPrefix(out, "ok\n") {
			db.t.Fatalf("%s: %s", dir, out)
		}
		noError(db.t, hasRows(out))
	}
}

func (db *randomDatabase) finish() {
	db.background.stop()
	db.server.close()
	db.checkMounts()
}

func (db *randomDatabase) checkMounts() {
	db.t.Helper()
	for mount := range db.drive.mounts {
		noError(db.t, db.read(db.once(mount)))
	}
	db.expectation()(db.drive.mounts[1] + programDir)
}

// runShort lets any statement fail until the long-lived connection has closed, but no commit may get lost.
func (db *randomDatabase) runShort(start func() func()) {
	attempt := func(steps ...func() error) {
		for _, step := range steps {
			if err := step(); errors.Is(err, errCommitLost) {
				db.t.Fatal(err)
			} else if err != nil {
				db.t.Log("refused:", err)
			}
		}
	}
	db.connect()
	noError(db.t, db.readBesideServer())
	relieve := start()
	for range 1 + db.IntN(3) {
		attempt(db.commitOnServer, db.readBesideServer)
	}
	relieve()
	attempt(shuffled(db.randomRun, []func() error{db.commitOnOtherMount, db.commitOnServer})...)
	db.server.close()
	noError(db.t, db.commitOnOtherMount())
	db.checkMounts()
	for _, dir := range db.drive.mounts {
		db.t.Log(db.c.Run("sync", dir)) // it reports the refused writes once
	}
	db.drive.hadLosses = true
}

// sqliteConnection is a sqlite3 that stays open.
type sqliteConnection struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

func (db *randomDatabase) connect() {
	db.server = connectSQLite(db.t, db.drive.mounts[0]+programDir+databaseFile)
	noError(db.t, db.read(db.server.run))
}

func connectSQLite(t *testing.T, path string) *sqliteConnection {
	r, w, err := os.Pipe()
	noError(t, err)
	defer w.Close()
	args := sqliteCommand(path)
	c := &sqliteConnection{cmd: exec.CommandContext(t.Context(), args[0], args[1:]...), out: bufio.NewReader(r)}
	t.Cleanup(func() { r.Close() })
	c.cmd.Stdout, c.cmd.Stderr = w, w
	c.in, err = c.cmd.StdinPipe()
	noError(t, err)
	noError(t, c.cmd.Start())
	return c
}

// run returns what a statement prints, which includes its error.
func (c *sqliteConnection) run(sql string) (string, error) {
	defer time.AfterFunc(workLimit, func() { _ = c.cmd.Process.Kill() }).Stop() // the read then fails
	fmt.Fprintf(c.in, "%s;\n.print @\n", sql)
	text, err := c.out.ReadString('@')
	return strings.Trim(text, "@\n"), err
}

func (c *sqliteConnection) close() {
	c.in.Close()
	_ = c.cmd.Wait() // its status only says whether a statement has failed
}
