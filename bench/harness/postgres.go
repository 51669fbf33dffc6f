package harness

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// postgresUser runs PostgreSQL in place of root, which it refuses.
const postgresUser = "nobody"

// The programs get their directories as descriptors, because postgresUser may not be
// allowed to search the parents. That also keeps the socket's path short.
const (
	postgresSocketDir = "/proc/self/fd/3"
	postgresDataDir   = "/proc/self/fd/4"
)

// postgresInstallations matches where Debian keeps the server, which is not on PATH.
var postgresInstallations = "/usr/lib/postgresql/*/bin"

// findPostgres returns the directory of PostgreSQL's programs.
func findPostgres() (string, error) {
	installed, _ := filepath.Glob(postgresInstallations) // the pattern is valid
	slices.Reverse(installed)
	for _, dir := range append(filepath.SplitList(os.Getenv("PATH")), installed...) {
		missing := func(program string) bool {
			_, err := exec.LookPath(filepath.Join(dir, program))
			return err != nil
		}
		if filepath.IsAbs(dir) && !slices.ContainsFunc([]string{"initdb", "postgres", "pg_isready", "pgbench"}, missing) {
			return dir, nil
		}
	}
	return "", errors.New("workload pgbench needs PostgreSQL")
}

// postgres is a temporary database server that listens only on a private Unix socket.
type postgres struct {
	bin  string
	user *syscall.Credential // nil for our own
	home string              // hides the socket's directory from other processes of the user

	socketDir, dataDir *os.File

	server *os.Process
	exited chan struct{}
}

// prepare finds the programs and the user, and makes the socket's directory below scratch.
func (p *postgres) prepare(scratch string) (err error) {
	if p.bin, err = findPostgres(); err != nil {
		return err
	}
	if os.Geteuid() == 0 {
		if p.user, err = credentialOf(postgresUser); err != nil {
			return err
		}
	}
	if p.home, err = os.MkdirTemp(scratch, "agentdrive-bench-"); err != nil {
		return err
	}
	p.socketDir, err = p.makeDirectory(filepath.Join(p.home, "socket"))
	return err
}

func credentialOf(name string) (*syscall.Credential, error) {
	u, err := user.Lookup(name)
	if err != nil {
		return nil, err
	}
	uid, uidErr := strconv.ParseUint(u.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, cmp.Or(uidErr, gidErr)
}

func (p *postgres) makeDirectory(path string) (*os.File, error) {
	if err := os.Mkdir(path, 0o700); err != nil {
		return nil, err
	}
	if p.user != nil {
		if err := os.Chown(path, int(p.user.Uid), int(p.user.Gid)); err != nil {
			return nil, err
		}
	}
	return os.Open(path)
}

// useDirectory creates the data directory. That fails on NFS with root squashing, and on a
// FUSE mount that admits only root.
func (p *postgres) useDirectory(ctx context.Context, path string) (err error) {
	p.dataDir, err = p.makeDirectory(path)
	if err == nil && p.user != nil {
		err = p.command(ctx, "test", "-O", postgresDataDir).Run()
	}
	if err != nil {
		return fmt.Errorf("PostgreSQL's user cannot own %s (mount with allow_other, or do not run as root): %w", path, err)
	}
	return nil
}

func (p *postgres) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := command(ctx, append([]string{program}, args...)...)
	cmd.Dir, cmd.ExtraFiles, cmd.SysProcAttr.Credential = "/", []*os.File{p.socketDir, p.dataDir}, p.user
	// PGHOSTADDR or PGSERVICE would direct pgbench at the user's own database.
	cmd.Env = slices.DeleteFunc(cmd.Env, func(v string) bool { return strings.HasPrefix(v, "PG") })
	cmd.Env = append(cmd.Env, "PGHOST="+postgresSocketDir, "PGDATA="+postgresDataDir, "PGDATABASE=postgres", "LC_ALL=C")
	return cmd
}

// output runs one of PostgreSQL's programs.
func (p *postgres) output(ctx context.Context, program string, args ...string) ([]byte, error) {
	out, err := p.command(ctx, filepath.Join(p.bin, program), args...).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", program, err, bytes.TrimSpace(out))
	}
	return out, nil
}

// start creates a database with the default settings, and returns when it accepts clients.
func (p *postgres) start(ctx context.Context) error {
	uninterrupted := context.WithoutCancel(ctx) // a killed server leaves its shared memory behind
	if _, err := p.output(uninterrupted, "initdb", "--no-sync", "--auth=trust"); err != nil {
		return err
	}
	var log bytes.Buffer
	cmd := p.command(uninterrupted, filepath.Join(p.bin, "postgres"), "-c", "listen_addresses=", "-k", postgresSocketDir)
	cmd.Stderr, cmd.SysProcAttr.Pdeathsig = &log, syscall.SIGQUIT
	if err := cmd.Start(); err != nil {
		return err
	}
	p.server, p.exited = cmd.Process, make(chan struct{})
	go func() {
		_ = cmd.Wait() // the log says more
		close(p.exited)
	}()
	for {
		select {
		case <-p.exited:
			return fmt.Errorf("postgres did not start: %s", &log)
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(50 * time.Millisecond):
		}
		if _, err := p.output(ctx, "pg_isready"); err == nil {
			return nil
		}
	}
}

// close stops the server without a checkpoint. It may follow any failed step.
func (p *postgres) close() error {
	if p.server != nil {
		_ = p.server.Signal(syscall.SIGQUIT) // it may have exited
		<-p.exited
	}
	p.socketDir.Close()
	p.dataDir.Close()
	return os.RemoveAll(p.home)
}
