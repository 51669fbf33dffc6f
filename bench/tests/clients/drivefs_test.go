package clients

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"
	"testing/iotest"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/fuseclient/drivefs"
)

// dialDrive opens the drive "demo" with a new token, which is made with the flags.
func dialDrive(t *testing.T, c *cluster.Cluster, flags ...string) *drivefs.FS {
	token := do(t, c, append([]string{"token", "create", "demo"}, flags...)...)
	drive, err := drivefs.Dial(t.Context(), drivefs.Config{Servers: []string{c.Leader().Address}, Token: token})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { drive.Close() })
	return drive.WithContext(t.Context())
}

type readFunc func([]byte) (int, error)

func (f readFunc) Read(p []byte) (int, error) { return f(p) }

// goClient checks what only package drivefs has: io/fs, and its errors.
func goClient(t *testing.T, c *cluster.Cluster, mount string) {
	shellIn(t, mount, `mkdir -p tree/a/empty; echo secret >secret; cd tree; echo one >a/f; : >zero; ln -s a/f link; ln -s ../../tree/zero a/around`)
	drive := dialDrive(t, c, "--path", "/tree", "--labels", "for=go")
	if err := fstest.TestFS(drive, "a/f", "a/empty", "a/around", "zero", "link"); err != nil {
		t.Error(err)
	}
	large := bytes.Repeat([]byte("0123456"), 500_000)
	written := drive.WriteFile("large", bytes.NewReader(large))
	cutOff := drive.WriteFile("large", io.MultiReader(strings.NewReader("part"), iotest.ErrReader(io.ErrUnexpectedEOF)))
	open, err := drive.Open("large")
	if err := errors.Join(written, err, drive.Remove("large")); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(open); !bytes.Equal(got, large) || open.Close() != nil {
		t.Errorf("a removed file that is open: %d bytes, %v", len(got), err)
	}

	shellIn(t, mount+"/tree", "ln -s ../secret out; ln -s .. up; ln -s loop loop; mkfifo pipe")
	reader := dialDrive(t, c, "--path", "/tree", "--read-only")
	closed := dialDrive(t, c)
	closeErr := closed.Close()
	ended, end := context.WithCancel(t.Context())
	end()
	reading := func(drive fs.FS, name string) error {
		_, err := fs.ReadFile(drive, name)
		return err
	}
	// The servers apply the sticky bit to the user who renames, so that must not be the file's former owner.
	shellIn(t, mount, "mkdir -m 1777 sticky; install -o 7 /dev/null sticky/f")
	chown := readFunc(func([]byte) (int, error) {
		shellIn(t, mount, "chown 8 sticky/f")
		return 0, io.EOF
	})
	dial := func(ctx context.Context, servers []string, token string) error {
		_, err := drivefs.Dial(ctx, drivefs.Config{Servers: servers, Token: token})
		return err
	}
	late, stop := context.WithTimeout(t.Context(), time.Second)
	defer stop()
	token, nobody := do(t, c, "token", "create", "demo"), []string{"unix:" + c.Root + "/no-server"}
	for name, c := range map[string]struct{ got, want error }{
		"a source that fails":    {cutOff, io.ErrUnexpectedEOF},
		"a new owner meanwhile":  {dialDrive(t, c).WriteFile("sticky/f", chown), nil},
		"no server answers":      {dial(late, nobody, token), context.DeadlineExceeded},
		"no token":               {dial(t.Context(), nobody, ""), fs.ErrInvalid},
		"a closed file":          {open.Close(), fs.ErrClosed},
		"closing a drive":        {closeErr, nil},
		"a closed drive":         {reading(closed, "secret"), fs.ErrClosed},
		"a missing file":         {reading(drive, "none"), fs.ErrNotExist},
		"a link to outside":      {reading(drive, "out"), fs.ErrNotExist},
		"a link to the parent":   {reading(drive, "up"), fs.ErrNotExist},
		"a write through it":     {drive.WriteFile("up/f", strings.NewReader("")), fs.ErrNotExist},
		"a loop":                 {reading(drive, "loop"), fs.ErrNotExist},
		"a pipe":                 {reading(drive, "pipe"), errors.ErrUnsupported},
		"reading a directory":    {reading(drive, "a"), syscall.EISDIR},
		"a path through a file":  {drive.MkdirAll("zero/d"), syscall.ENOTDIR},
		"a leading slash":        {drive.Rename("zero", "/z"), fs.ErrInvalid},
		"removing the root":      {drive.RemoveAll("."), fs.ErrInvalid},
		"a full directory":       {drive.Remove("a"), fs.ErrExist},
		"a read-only token":      {reader.WriteFile("f", strings.NewReader("")), fs.ErrPermission},
		"a context that is over": {reading(drive.WithContext(ended), "zero"), context.Canceled},
		"removing a missing one": {drive.RemoveAll("none/none"), nil},
	} {
		if !errors.Is(c.got, c.want) {
			t.Errorf("%s: %v, want %v", name, c.got, c.want)
		}
	}
	if err := errors.Join(drive.RemoveAll("a"), drive.RemoveAll("up"), drive.MkdirAll("b/c")); err != nil {
		t.Error(err)
	}
	if got := shellIn(t, mount+"/tree", "echo * b/*; cat ../secret"); got != "b link loop out pipe zero b/c\nsecret\n" {
		t.Errorf("the mount has %q", got)
	}
	do(t, c, "token", "revoke", "demo", "--labels", "for=go")
	if err := reading(drive, "zero"); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("a revoked token: %v", err)
	}
}

// openSession is a second file of the guide's program. It needs the default of Config.Network.
const openSession = `package main

import (
	"context"
	"fmt"
	"os"

	"agentdrive/fuseclient"
)

func init() {
	ctx := context.Background()
	client, err := fuseclient.Open(ctx, fuseclient.Config{Servers: []string{os.Getenv("SERVERS")}, Token: os.Getenv("TOKEN")})
	if err != nil {
		panic(err)
	}
	fmt.Println("closed:", client.Close(ctx))
}
`

// anotherModule runs the guide's example as a module of its own. `go mod tidy` would need the
// network, so the module takes the requirements and checksums of this one instead.
func anotherModule(t *testing.T, c *cluster.Cluster, mount string) {
	source, pathErr := filepath.Abs("../../..")
	page, err := os.ReadFile(source + "/docs/guide/go.md")
	example := regexp.MustCompile("(?s)```go\n(.*?)```").FindSubmatch(page)
	if err := errors.Join(pathErr, err); err != nil || example == nil {
		t.Fatalf("the guide has no example: %v", err)
	}
	dir := t.TempDir()
	if err := errors.Join(os.WriteFile(dir+"/main.go", example[1], 0o644), os.WriteFile(dir+"/open.go", []byte(openSession), 0o644)); err != nil {
		t.Fatal(err)
	}
	env := []string{
		"GOPROXY=off", "CGO_ENABLED=0", "AGENTDRIVE_SOURCE=" + source, "SERVERS=" + c.Leader().Address, "TOKEN=" + strings.TrimSpace(do(t, c, "token", "create", "demo")),
	}
	r := cluster.Exec(t.Context(), dir, installLimit, env, "sh", "-ec", examples(t, "docs/guide/go.md", "## Calls")+`
		cp "$AGENTDRIVE_SOURCE/go.sum" .
		sed -n '/^require (/,/^)/p; /^exclude (/,/^)/p' "$AGENTDRIVE_SOURCE/go.mod" >>go.mod
		go run .`)
	if r.Code != 0 || r.Stdout != "closed: <nil>\nthe draft is gone\nhello from Go\n" {
		t.Fatal(r)
	}
	if got := shellIn(t, mount, "cat notes/*"); got != "hello from Go\n" {
		t.Errorf("the mount has %q", got)
	}
}
