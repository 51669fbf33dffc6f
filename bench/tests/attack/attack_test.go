package attack

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

var binary string // built once, by TestMain

func TestMain(m *testing.M) {
	testnet.Isolate()
	os.Exit(run(m))
}

func run(m *testing.M) int {
	if !need.HasTime() {
		return m.Run() // each test skips
	}
	dir, err := os.MkdirTemp("", "agentdrive-attack")
	if err == nil {
		defer os.RemoveAll(dir)
		binary, err = cluster.Build(dir)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// prison is a cluster with a drive: /alpha is what the prisoner has a token for,
// /beta what it is after.
type prison struct {
	*cluster.Cluster
	t       *testing.T
	all     string // mount of the whole drive
	servers string
}

func newPrison(t *testing.T) *prison {
	t.Helper()
	cluster.Need(t)
	p := &prison{Cluster: cluster.Start(t, cluster.Options{Bin: binary}), t: t}
	p.Do("drive", "create", "demo")
	p.Do("drive", "create", "other")
	p.all = p.Mount("demo", "all")
	for _, s := range p.Status().Servers {
		if s.Role == "metaserver" {
			p.servers = s.Address
		}
	}
	p.write("/alpha/own", "own")
	p.write("/beta/secret", strings.Repeat("secret ", 10000)) // in a block, not inline
	p.Do("sync", p.all)
	return p
}

func (p *prison) write(name, text string) {
	p.t.Helper()
	if err := os.MkdirAll(filepath.Dir(p.all+name), 0o755); err != nil {
		p.t.Fatal(err)
	}
	if err := os.WriteFile(p.all+name, []byte(text), 0o644); err != nil {
		p.t.Fatal(err)
	}
}

// token makes a token for /alpha, with more flags.
func (p *prison) token(flags ...string) string {
	p.t.Helper()
	return strings.TrimSpace(p.Do(append([]string{"token", "create", "demo", "--path", "/alpha"}, flags...)...))
}

// cell mounts with a token alone, as on a host that does not know the key.
func (p *prison) cell(name, token string) (string, cluster.Result) {
	p.t.Helper()
	file := filepath.Join(p.Root, name+".token")
	if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
		p.t.Fatal(err)
	}
	dir := filepath.Join(p.Root, "m", name)
	return dir, p.Run("mount", "demo", dir, "--servers", p.servers, "--token-file", file, "--json")
}

func (p *prison) mustCell(name, token string) string {
	p.t.Helper()
	dir, r := p.cell(name, token)
	if r.Code != 0 {
		p.t.Fatal(r)
	}
	return dir
}

// Names do not lead out of a subtree.
func TestNames(t *testing.T) {
	p := newPrison(t)
	cell := p.mustCell("cell", p.token())
	for _, target := range []string{"../beta/secret", "/beta/secret", "../../beta/secret", "../all/beta/../../nothing"} {
		link := cell + "/link"
		if err := os.Symlink(target, link); err != nil {
			t.Fatal(err)
		}
		if b, err := os.ReadFile(link); err == nil {
			t.Errorf("a symlink to %s reads %.20q", target, b)
		}
		if err := os.Remove(link); err != nil {
			t.Fatal(err)
		}
	}
	if b, err := os.ReadFile(cell + "/../beta/secret"); err == nil {
		t.Errorf("dots lead to %.20q", b)
	}
	if err := os.Link(p.all+"/beta/secret", cell+"/mine"); !errors.Is(err, syscall.EXDEV) {
		t.Errorf("a hard link across mounts: %v", err)
	}
	if err := os.Rename(cell+"/own", p.all+"/beta/own"); !errors.Is(err, syscall.EXDEV) {
		t.Errorf("a rename across mounts: %v", err)
	}
	// A name in the subtree opens a file, whatever other names it has.
	if err := os.Link(p.all+"/beta/secret", p.all+"/alpha/given"); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(cell + "/given"); err != nil || !strings.HasPrefix(string(b), "secret") {
		t.Errorf("a file that was linked into the subtree: %.20q, %v", b, err)
	}
}

// What is moved out is out of reach at once, for who has it open too; what is
// moved in is in reach; what loses its name stays with who has it open.
func TestAcrossTheBorder(t *testing.T) {
	p := newPrison(t)
	cell := p.mustCell("cell", p.token())
	for _, dir := range []string{"/alpha/go", "/alpha/go/deep"} {
		p.write(dir+"/file", strings.Repeat("here ", 20000))
	}
	f, err := os.Open(cell + "/go/deep/file")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	buf := make([]byte, 5)
	if _, err := f.ReadAt(buf, 0); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(cell+"/go/deep/new", []byte("not yet told"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(p.all+"/alpha/go", p.all+"/beta/go"); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(p.all + "/beta/go/deep/new"); err != nil || string(b) != "not yet told" {
		t.Errorf("what was written before the move: %q, %v", b, err)
	}
	if _, err := f.ReadAt(buf, 50000); !errors.Is(err, syscall.EACCES) {
		t.Errorf("an open file that was moved out: %v", err)
	}
	if _, err := os.Stat(cell + "/go"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the name of what was moved out: %v", err)
	}
	if err := os.Rename(p.all+"/beta/go", p.all+"/alpha/back"); err != nil {
		t.Fatal(err)
	}
	if _, err := f.ReadAt(buf, 50000); err != nil || string(buf) != "here " {
		t.Errorf("moved back: %q, %v", buf, err)
	}
	if err := os.RemoveAll(p.all + "/alpha/back"); err != nil {
		t.Fatal(err)
	}
	if _, err := f.ReadAt(buf, 60000); err != nil || string(buf) != "here " {
		t.Errorf("an open file that lost its name: %q, %v", buf, err)
	}
	if err := os.WriteFile(cell+"/after", []byte("x"), 0o644); err != nil {
		t.Errorf("the mount does not work any more: %v", err)
	}
}

// Tokens that are not good mount nothing; one that is revoked or expires ends its
// mounts, open files included, and no others.
func TestTokens(t *testing.T) {
	p := newPrison(t)
	good := p.token("--labels", "cell=1")
	k, _, err := capability.Parse(good)
	if err != nil {
		t.Fatal(err)
	}
	foreign, err := capability.Sign(trust.New(), k)
	if err != nil {
		t.Fatal(err)
	}
	for name, token := range map[string]string{
		"changed":         good[:len(good)-5] + "AAAAA",
		"another cluster": foreign,
		"expired":         p.token("--expires", "1ns"),
	} {
		if _, r := p.cell("bad", token); r.Code == 0 {
			t.Errorf("%s: mounted", name)
		} else if f, err := r.Fault(); err != nil || f.Hint == "" {
			t.Errorf("%s: %v", name, r)
		}
	}
	open := func(dir string) *os.File {
		f, err := os.Open(dir + "/own")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		if _, err := f.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		return f
	}
	one, two := p.mustCell("one", good), p.mustCell("two", p.token("--labels", "cell=2"))
	f := open(one)
	if out := p.Do("token", "revoke", "demo", "--labels", "cell=1"); !strings.HasPrefix(out, "1 ") {
		t.Errorf("revoke says %q", out)
	}
	p.refused("revoked", one, f)
	if _, r := p.cell("again", good); r.Code == 0 {
		t.Error("a revoked token mounts")
	}
	if _, err := os.ReadFile(two + "/own"); err != nil {
		t.Errorf("a mount with another token: %v", err)
	}
	short := p.mustCell("short", p.token("--expires", "5s"))
	p.refused("expired", short, open(short))
}

// refused waits until a mount answers EACCES, for names and open files.
func (p *prison) refused(why, dir string, f *os.File) {
	p.t.Helper()
	p.Eventually("end of the "+why+" mount", func() bool {
		_, err := os.ReadFile(dir + "/own")
		return errors.Is(err, syscall.EACCES)
	})
	if _, err := f.ReadAt(make([]byte, 1), 0); !errors.Is(err, syscall.EACCES) && !errors.Is(err, syscall.EIO) {
		p.t.Errorf("an open file of the %s mount: %v", why, err)
	}
	if err := os.WriteFile(dir+"/x", nil, 0o644); err == nil {
		p.t.Errorf("the %s mount takes changes", why)
	}
	if err := f.Close(); err != nil && !errors.Is(err, syscall.EACCES) {
		p.t.Error(err)
	}
	p.Do("umount", dir)
}

// A client that speaks the protocol and keeps no rules: inode numbers and blocks
// that it has seen elsewhere are worth nothing, and neither is a fresh token that
// says less or something else.
func TestWithoutRules(t *testing.T) {
	p := newPrison(t)
	key, err := trust.Load(filepath.Join(p.Data, "cluster.key"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := func(cfg fuseclient.Config) *fuseclient.Client {
		t.Helper()
		cfg.Servers, cfg.Network, cfg.Drive = []string{p.servers}, rpc.TCP{}, "demo"
		c, err := fuseclient.Open(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			if err := c.Close(ctx); err != nil {
				t.Error(err)
			}
		})
		return c
	}
	all, cell := client(fuseclient.Config{Key: key}), client(fuseclient.Config{Token: p.token()})
	entry := func(c *fuseclient.Client, dir meta.Ino, name string) meta.Ino {
		t.Helper()
		res, err := c.Exec(&meta.Lookup{Parent: dir, Name: name})
		if err != nil {
			t.Fatal(err)
		}
		return res.(*meta.EntryResult).Attr.Ino
	}
	beta := entry(all, meta.RootIno, "beta")
	secret := entry(all, beta, "secret")
	for _, op := range []meta.Op{
		&meta.GetAttr{Ino: secret}, &meta.Lookup{Parent: beta, Name: "secret"}, &meta.Lookup{Parent: meta.RootIno, Name: "beta"},
		&meta.Unlink{Parent: beta, Name: "secret"}, &meta.Link{Ino: secret, Parent: cell.Root().Ino, Name: "mine"},
		&meta.SetAttr{Ino: secret, Set: meta.SetMode, Mode: 0o777},
	} {
		if _, err := cell.Exec(op); !errs.Is(err, errs.Access) && !errs.Is(err, errs.Stale) {
			t.Errorf("%T: %v", op, err)
		}
	}
	for _, less := range []string{"--read-only", "--append-only"} {
		if err := cell.SetToken(p.token(less)); !errs.Is(err, errs.Refused) {
			t.Errorf("a token %s, for a mount that writes: %v", less, err)
		}
		if _, err := fuseclient.Open(ctx, fuseclient.Config{
			Servers: []string{p.servers}, Network: rpc.TCP{}, Drive: "demo", Token: p.token(less),
		}); !errs.Is(err, errs.Refused) {
			t.Errorf("a session that writes, with a token %s: %v", less, err)
		}
	}
	if err := cell.SetToken(strings.TrimSpace(p.Do("token", "create", "other"))); !errs.Is(err, errs.Refused) {
		t.Errorf("of another drive: %v", err)
	}
	if err := cell.SetToken(p.token("--expires", "1h")); err != nil {
		t.Error(err)
	}
	// Nobody administers without the key, from this very host.
	stranger, err := metaclient.New(metaclient.Config{Servers: []string{p.servers}, Network: rpc.TCP{}})
	if err != nil {
		t.Fatal(err)
	}
	defer stranger.Close()
	if err := stranger.At(ctx, p.servers, meta.CallDelete, &meta.DriveCall{Name: "demo", Force: true}, &meta.Empty{}); !errs.Is(err, errs.Refused) {
		t.Errorf("a stranger deletes a drive: %v", err)
	}
	if r := p.Run("drive", "list", "--servers", p.servers, "--json"); r.Code == 0 {
		t.Error("drives are listed without the key")
	}
}
