package root

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/testnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// The test binary doubles as the program, with servers that only listen.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-test.") {
		ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
		defer stop()
		app := cli.App{Deps: fakeDeps(), Stdout: os.Stdout, Stderr: os.Stderr, Env: os.Environ()}
		os.Exit(Run(ctx, &app, os.Args[1:]))
	}
	testnet.Isolate() // doctor creates links
	// Tests run beside each other, and beside a real cluster.
	for _, kv := range anyPort {
		name, value, _ := strings.Cut(kv, "=")
		if err := os.Setenv(name, value); err != nil {
			panic(err)
		}
	}
	os.Exit(m.Run())
}

// anyPort is for `up` in a test.
var anyPort = []string{"AGENTDRIVE_API=127.0.0.1:0", "AGENTDRIVE_GATEWAY=127.0.0.1:0"}

func fakeDeps() cli.Deps {
	return cli.Deps{
		Version: "test",
		Connect: func(servers []string, _ *trust.Key) (cli.Cluster, error) { return listening(servers), nil },
		HostDeps: cli.HostDeps{
			Run: func(ctx context.Context, c cluster.ServerConfig) error {
				if err := os.MkdirAll(c.Data, 0o700); err != nil {
					return err
				}
				lock, err := lockfile.Try(filepath.Join(c.Data, "LOCK"))
				if err != nil {
					return err
				}
				defer lock.Close()
				l, err := net.Listen("tcp", c.Listen)
				if err != nil {
					return err
				}
				fmt.Fprintf(c.Log, "%s %d of cluster %x listens, %d peers, %d copies\n", c.Role, c.ID, c.Cluster, len(c.Peers), c.Copies)
				<-ctx.Done()
				return l.Close()
			},
			EndSandboxes: func(context.Context, cluster.Dir) error { return nil },
			ControlPlane: func(ctx context.Context, c roles.ControlPlane) error {
				answer := func(context.Context, string, json.RawMessage) (any, error) {
					return plane.State{ControlPlane: plane.Part{State: plane.Up, Pid: os.Getpid()}, Node: plane.Part{State: plane.Off, Why: "a test"}}, nil
				}
				s, err := ctl.Listen(c.Dir.Socket(), answer)
				if err != nil {
					return err
				}
				<-ctx.Done()
				return s.Close()
			},
			Serve: func(_ context.Context, c session.Target) (mountd.Filesystem, error) {
				return nil, errs.E("mount", errs.NotExist, "no drive "+c.Drive, nil).WithHint("create it")
			},
		},
	}
}

// listening is a Cluster that is healthy when all its metaservers accept
// connections.
type listening []string

func (l listening) Health(ctx context.Context) (admin.Status, error) { return l.Status(ctx) }

func (l listening) Status(context.Context) (admin.Status, error) {
	st := admin.Status{Version: "test", ClusterVersion: uint32(meta.MaxClusterVersion), Healthy: true, Serving: true}
	for i, addr := range l {
		s := admin.Server{Role: cluster.Metaserver, ID: uint32(i + 1), Address: addr, State: admin.StateUp}
		if conn, err := net.Dial("tcp", addr); err == nil {
			conn.Close()
			st.Servers = append(st.Servers, s)
			continue
		}
		st.Healthy = false
		st.Degraded = append(st.Degraded, fmt.Sprintf("metaserver %d is down", s.ID))
	}
	if len(st.Servers) == 0 {
		return st, errs.E("status", errs.Unavailable, "no metaserver answers", nil)
	}
	st.Serving = len(st.Servers) > len(l)/2
	return st, nil
}

func (l listening) CreateDrive(context.Context, string) (admin.Drive, error) {
	return admin.Drive{}, nil
}

func (l listening) Drives(context.Context) ([]admin.Drive, error) { return nil, nil }

func (l listening) Drive(context.Context, string) (admin.Drive, error) { return admin.Drive{}, nil }

func (l listening) AddLifetimes(context.Context, []admin.Drive) error { return nil }

func (l listening) AddForkStates(context.Context, []admin.Drive) error { return nil }

func (l listening) Metadata() *metaclient.Client { return nil }

func (l listening) Family(context.Context, string) (*admin.Family, error) { return nil, nil }

func (l listening) DeleteDrive(context.Context, string, bool) error { return nil }

func (l listening) SetQuota(context.Context, string, admin.Quota) (admin.Drive, error) {
	return admin.Drive{}, nil
}

func (l listening) SetTiers(context.Context, string, meta.TiersCall) (admin.Drive, error) {
	return admin.Drive{}, nil
}

func (l listening) Revoke(context.Context, string, meta.Tokens) (int, error) { return 0, nil }

func (l listening) ClaimBucket(context.Context, string) error { return nil }

func (l listening) AcceptRollback(context.Context) (int, error) { return 0, nil }

func (l listening) Drain(context.Context, meta.DrainCall) error { return nil }

func (l listening) Remove(context.Context, meta.RemoveCall) error { return nil }

func (l listening) SetPolicy(context.Context, meta.PolicyCall) error { return nil }

func (l listening) Resign(context.Context, uint32) error { return nil }

func (l listening) TransferLeadership(context.Context, uint32) error { return nil }

func (l listening) Close() error { return nil }

// memory is a Cluster of drives in memory.
type memory struct {
	listening
	status admin.Status
	drives map[string]admin.Drive
	busy   string // drive that is mounted
	looks  int    // so many looks at the status are answered, later ones hang; 0: all
	looked int
	cutOff *admin.Status // what a hanging look returns in place of an error
}

func (m *memory) Health(ctx context.Context) (admin.Status, error) { return m.Status(ctx) }

func (m *memory) Status(ctx context.Context) (admin.Status, error) {
	if m.looked++; m.looks > 0 && m.looked > m.looks {
		<-ctx.Done()
		if m.cutOff != nil {
			return *m.cutOff, nil
		}
		return admin.Status{}, errs.E("status", errs.Timeout, "", ctx.Err())
	}
	return m.status, nil
}

func (m *memory) CreateDrive(_ context.Context, name string) (admin.Drive, error) {
	if _, ok := m.drives[name]; ok {
		return admin.Drive{}, errs.E("drive.create", errs.Exist, "drive "+name, nil)
	}
	d := admin.Drive{Name: name, ID: uint64(len(m.drives) + 1), Group: 1}
	m.drives[name] = d
	return d, nil
}

func (m *memory) Drives(context.Context) ([]admin.Drive, error) {
	var out []admin.Drive
	for _, d := range m.drives {
		out = append(out, d)
	}
	return out, nil
}

func (m *memory) Drive(_ context.Context, name string) (admin.Drive, error) {
	d, ok := m.drives[name]
	if !ok {
		return d, errs.E("drive.get", errs.NotExist, "no drive "+name, nil).WithHint("`agentdrive drive list` shows them")
	}
	return d, nil
}

func (m *memory) SetTiers(ctx context.Context, name string, call meta.TiersCall) (admin.Drive, error) {
	d, err := m.Drive(ctx, name)
	policy := meta.TierPolicy{Erasure: *call.Erasure, Bucket: *call.Bucket}
	if call.ColdAfter != nil {
		policy.ColdAfter = *call.ColdAfter
	}
	d.Tiers = admin.NewTiers(&meta.TierUse{Policy: policy})
	return d, err
}

func (m *memory) SetQuota(ctx context.Context, name string, q admin.Quota) (admin.Drive, error) {
	d, err := m.Drive(ctx, name)
	if err != nil {
		return d, err
	}
	if q.MaxBytes != nil {
		d.MaxBytes = *q.MaxBytes
	}
	if q.MaxFiles != nil {
		d.MaxFiles = *q.MaxFiles
	}
	m.drives[name] = d
	return d, nil
}

func (m *memory) AddLifetimes(context.Context, []admin.Drive) error { return nil }

func (m *memory) AddForkStates(context.Context, []admin.Drive) error { return nil }

func (m *memory) Metadata() *metaclient.Client { return nil }

func (m *memory) Family(context.Context, string) (*admin.Family, error) { return nil, nil }

func (m *memory) DeleteDrive(ctx context.Context, name string, force bool) error {
	if _, err := m.Drive(ctx, name); err != nil {
		return err
	}
	if name == m.busy && !force {
		return errs.E("drive.delete", errs.Busy, "drive "+name+" is mounted", nil)
	}
	delete(m.drives, name)
	return nil
}

// result of one run of the program.
type result struct {
	code     int
	out, err string
}

func (r result) String() string {
	return fmt.Sprintf("exit code %d\nstdout: %s\nstderr: %s", r.code, r.out, r.err)
}

// decode reads the output as one JSON value.
func (r result) decode(t *testing.T, v any) {
	t.Helper()
	if err := json.Unmarshal([]byte(r.out), v); err != nil {
		t.Fatalf("%v\n%v", err, r)
	}
}

// runApp runs args in this process.
func runApp(deps cli.Deps, env []string, args ...string) result {
	var out, err bytes.Buffer
	app := cli.App{Deps: deps, Stdout: &out, Stderr: &err, Env: env}
	code := Run(context.Background(), &app, args)
	return result{code, out.String(), err.String()}
}

// lockOf takes the lock that a fake server on dir would want.
func lockOf(dir string) (*lockfile.Lock, error) { return lockfile.Try(filepath.Join(dir, "LOCK")) }
