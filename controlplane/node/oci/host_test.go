package oci

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

// host is a runtime with one small image, for tests.
type host struct {
	*Runtime
	t   *testing.T
	cfg Config

	nested bool // start makes nested sandboxes
}

const (
	testImage = "test/tiny:latest" // its command is a shell
	workImage = "test/work:latest" // its command tells who runs it, and fails
)

// waitLimit is generous: tests run on busy machines.
const waitLimit = 2 * time.Minute

func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	t.Cleanup(cancel)
	return ctx
}

// turn is held while any test of this process has a host.
var turn struct {
	sync.Mutex
	users int
	lock  *os.File
}

// takeTurn waits for the tests of other processes. They give their sandboxes the same IDs, and so the same
// cgroups, whose removal kills all processes inside.
func takeTurn(t *testing.T) {
	t.Helper()
	turn.Lock()
	defer turn.Unlock()
	if turn.users == 0 {
		var err error
		if turn.lock, err = lockfile.Block(cgroupRoot, os.O_RDONLY); err != nil {
			t.Fatal(err)
		}
	}
	turn.users++
	t.Cleanup(func() {
		turn.Lock()
		defer turn.Unlock()
		if turn.users--; turn.users == 0 {
			turn.lock.Close()
		}
	})
}

func newHost(t *testing.T) *host {
	t.Helper()
	testnet.Need(t)
	need.Cgroups(t)
	need.Loop(t)
	need.Programs(t, "runc", "busybox", "mkfs.ext4", "mkfs.erofs")
	takeTurn(t)
	dir := t.TempDir()
	inside, images := shared(t)
	net, err := network.Open(network.Config{Owner: dir})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := net.Close(); err != nil {
			t.Error(err)
		}
	})
	h := &host{t: t, cfg: Config{Dir: filepath.Join(dir, "run"), Images: images, Program: inside, Network: net}}
	h.open()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
		defer cancel()
		all, err := h.List(ctx)
		if err != nil {
			t.Error(err)
		}
		for _, s := range all {
			if err := h.Delete(ctx, s.ID); err != nil {
				t.Error(err)
			}
		}
		if err := h.Close(); err != nil {
			t.Error(err)
		}
	})
	return h
}

// open starts the runtime, as a new process of the agent would.
func (h *host) open() {
	h.t.Helper()
	r, err := New(testContext(h.t), h.cfg)
	if err != nil {
		h.t.Fatal(err)
	}
	h.Runtime = r
}

// insideVariable names a build of testdata/inside, for a machine without Go.
const insideVariable = "OCI_TEST_INSIDE"

// sharedDir holds what all tests start from, made by the first that needs it.
var sharedDir string

func TestMain(m *testing.M) {
	testnet.Isolate()
	code := m.Run()
	if err := os.RemoveAll(sharedDir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// shared returns the program for the sandboxes and a store with the test image.
func shared(t *testing.T) (inside string, images *image.Store) {
	t.Helper()
	made := sharedDir != ""
	if !made {
		var err error
		if sharedDir, err = os.MkdirTemp("", "sandbox-test-"); err != nil {
			t.Fatal(err)
		}
	}
	inside = filepath.Join(sharedDir, "inside")
	images, err := image.Open(filepath.Join(sharedDir, "images"))
	if err != nil {
		t.Fatal(err)
	}
	if made {
		return inside, images
	}
	build := exec.Command("go", "build", "-o", inside, "./testdata/inside")
	if built := os.Getenv(insideVariable); built != "" {
		build = exec.Command("cp", built, inside)
	}
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for ref, config := range map[string]v1.Config{
		testImage: {Env: []string{"FROM=image"}, WorkingDir: "/srv", Cmd: []string{"sh"}},
		workImage: {
			Env: []string{"FROM=image"}, WorkingDir: "/srv/data", User: "worker",
			Entrypoint: []string{"sh", "-c"}, Cmd: []string{`echo "$(id -u) $(id -g) $FROM $HOME $(cat file)" > /dev/stdout; exit 3`},
		},
	} {
		saved := filepath.Join(sharedDir, "image.tar")
		saveTiny(t, saved, config)
		if _, err := images.Import(t.Context(), ref, saved, nil); err != nil {
			t.Fatal(err)
		}
	}
	return inside, images
}

// saveTiny writes an image of busybox as docker save does.
func saveTiny(t *testing.T, path string, config v1.Config) {
	t.Helper()
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(busybox)
	if err != nil {
		t.Fatal(err)
	}
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	add := func(h tar.Header, content []byte) {
		h.Size = int64(len(content))
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(content); err != nil {
			t.Fatal(err)
		}
	}
	add(tar.Header{Name: "bin/busybox", Typeflag: tar.TypeReg, Mode: 0o755}, program)
	for tool := range strings.FieldsSeq("sh cat ls sleep id touch mkdir mv wget hostname ps ping mount dd cut sed sort tail") {
		add(tar.Header{Name: "bin/" + tool, Typeflag: tar.TypeSymlink, Linkname: "busybox"}, nil)
	}
	passwd := []byte("root:x:0:0::/root:/bin/sh\nworker:x:1000:1000::/home/worker:/bin/sh\n")
	add(tar.Header{Name: "etc/passwd", Typeflag: tar.TypeReg, Mode: 0o644}, passwd)
	add(tar.Header{Name: "tmp", Typeflag: tar.TypeDir, Mode: 0o1777}, nil)
	add(tar.Header{Name: "srv/data/file", Typeflag: tar.TypeReg, Mode: 0o644, Uid: 1000, Gid: 1000}, []byte("from the image"))
	add(tar.Header{Name: "srv/staff", Typeflag: tar.TypeReg, Mode: 0o600, Uid: 1234567890, Gid: 70001}, []byte("of a company account\n"))
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(layer.Bytes())), nil })
	if err != nil {
		t.Fatal(err)
	}
	img, err := mutate.AppendLayers(empty.Image, l)
	if err != nil {
		t.Fatal(err)
	}
	if img, err = mutate.Config(img, config); err != nil {
		t.Fatal(err)
	}
	tag, err := name.NewTag("tiny")
	if err != nil {
		t.Fatal(err)
	}
	if err := tarball.WriteToFile(path, tag, img); err != nil {
		t.Fatal(err)
	}
}

func spec(id string) node.Spec {
	return node.Spec{ID: id, Workspace: "w", Name: id, Image: testImage, MemoryMiB: 128}
}

// start runs a sandbox.
func (h *host) start(id string) node.State {
	h.t.Helper()
	want := spec(id)
	want.Labels = map[string]string{node.NestedLabel: fmt.Sprint(h.nested)}
	s, err := h.Start(testContext(h.t), want)
	if err != nil {
		h.t.Fatal(err)
	}
	return s
}

// exec runs a command in a sandbox through its API and returns its output.
func (h *host) exec(id, command string) string {
	h.t.Helper()
	body, err := json.Marshal(map[string]any{"command": command, "waitForCompletion": true})
	if err != nil {
		h.t.Fatal(err)
	}
	var out struct{ Logs string }
	h.ask(id, http.MethodPost, "/process", body, &out)
	return strings.TrimSpace(out.Logs)
}

// ask sends a request to a sandbox's API and reads its answer into out.
func (h *host) ask(id, method, path string, body []byte, out any) {
	h.t.Helper()
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return h.Dial(ctx, id) },
	}}
	req, err := http.NewRequestWithContext(testContext(h.t), method, "http://sandbox"+path, bytes.NewReader(body))
	if err != nil {
		h.t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := client.Do(req)
	if err != nil {
		h.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		h.t.Fatal(err)
	}
	if err := json.Unmarshal(text, out); err != nil || resp.StatusCode != http.StatusOK {
		h.t.Fatalf("%s %s %s: %s %s", method, path, body, resp.Status, text)
	}
}
