//go:build long

package clients

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"agentdrive/bench/cluster"
)

const (
	testRegistry = "10.99.0.1:5000"
	kubeLimit    = 10 * time.Minute // bounds a failure
)

// kube is a Kubernetes cluster in the test's namespaces.
type kube struct {
	dir, tools  string
	guestKernel string // if set, node2 runs under emulation, with cgroup v2 alone
}

func (k *kube) env() []string {
	path := []string{k.tools + "/kubernetes-env/bin", k.tools + "/containerd-debian/usr/bin", os.Getenv("PATH"), "/usr/sbin", k.tools}
	return []string{"PATH=" + strings.Join(path, ":"), "KUBECONFIG=" + k.dir + "/kubeconfig", "HOME=" + k.dir, "CLUSTER=" + k.name()}
}

// name tells this cluster's cgroups and loop devices from those of others on the machine.
func (k *kube) name() string { return fmt.Sprintf("ad-test-%.4x", sha256.Sum256([]byte(k.dir))) }

// try runs a shell script with kubectl and helm on its PATH.
func (k *kube) try(script string, args ...string) cluster.Result {
	return cluster.Exec(context.Background(), ".", kubeLimit, k.env(), append([]string{"bash", "-euo", "pipefail", "-c", script, "bash"}, args...)...)
}

func (k *kube) sh(t testing.TB, script string, args ...string) string {
	t.Helper()
	r := k.try(script, args...)
	if r.Code != 0 {
		t.Fatal(r)
	}
	return strings.TrimSpace(r.Stdout)
}

// until repeats a script until it succeeds.
func (k *kube) until(t testing.TB, script string, args ...string) string {
	t.Helper()
	for start := time.Now(); ; time.Sleep(time.Second) {
		if r := k.try(script, args...); r.Code == 0 {
			return strings.TrimSpace(r.Stdout)
		} else if time.Since(start) > kubeLimit/2 {
			t.Fatal(r)
		}
	}
}

func (k *kube) apply(t testing.TB, manifest string, args ...any) {
	t.Helper()
	k.sh(t, `kubectl apply -f - <<<"$1"`, fmt.Sprintf(manifest, args...))
}

func (k *kube) start(t *testing.T, bin string) {
	if k.try(`findmnt -t cgroup2`).Code != 0 {
		t.Fatal("the nodes of this test need cgroup v2, alone or beside v1")
	}
	if _, err := os.Stat("/proc/sys/net/bridge"); err != nil {
		t.Fatal("pods reach Services only if bridges are filtered; run `modprobe br_netfilter`, which affects all bridges of this machine")
	}
	t.Cleanup(func() { k.try(`ip link del cluster`) })
	k.sh(t, `ip link add cluster type bridge; ip addr add 10.99.0.1/24 dev cluster; ip link set cluster up
		echo 1 >/proc/sys/net/ipv4/ip_forward
		ip route add 10.244.1.0/24 via 10.99.0.11; ip route add 10.244.2.0/24 via 10.99.0.12; ip route add 10.96.0.0/24 via 10.99.0.11`)
	blobs := filepath.Join(k.dir, "registry")
	must(t, os.Mkdir(blobs, 0o700))
	l, err := net.Listen("tcp", testRegistry)
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go http.Serve(l, registry.New(registry.Logger(log.New(io.Discard, "", 0)), registry.WithBlobHandler(registry.NewDiskBlobHandler(blobs))))

	script, err := filepath.Abs("testdata/kubernetes/cluster.sh")
	must(t, err)
	out, err := os.Create(filepath.Join(k.dir, "cluster.log"))
	must(t, err)
	defer out.Close()
	token := rand.Text()
	cmd := exec.Command("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", script)
	cmd.Dir, cmd.Stdout, cmd.Stderr = k.dir, out, out
	cmd.Env = append(k.env(), "TOKEN="+token, "CNI="+k.tools+"/containerd-debian/usr/lib/cni",
		"GUEST_KERNEL="+k.guestKernel, "IMAGE="+testRegistry+"/"+k.imageOf(t, bin))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // the signal comes when this thread ends
	must(t, cmd.Start())
	t.Cleanup(func() { k.stop(t, cmd) })

	busybox, err := exec.LookPath("busybox")
	must(t, err)
	pushPause := func(ref string) { pushProgram(t, ref, busybox, "sh", "-c", "trap exit TERM; sleep 2147483647 & wait") }
	pushPause("pause:1")
	k.serveSite(t)
	k.pushImage(t, bin)
	k.until(t, `kubectl wait --for=condition=Ready node/node1 node/node2 --timeout=10s && kubectl get serviceaccount default`)
	api := k.connect(t, token)
	api.serveDNS(t, k.dir+"/txt")
	sidecars := newSidecars(t, api, k.dir)
	go sidecars.repeat(sidecars.attach)
	for program, standIn := range map[string]func(){"csi-provisioner": sidecars.provision, "csi-resizer": sidecars.resize} {
		if installed, err := exec.LookPath(program); err == nil {
			pushProgram(t, program+":1", installed)
			continue
		}
		t.Logf("%s is not installed, so the test does its work", program)
		pushPause(program + ":1")
		go sidecars.repeat(standIn)
	}
	for _, port := range []string{"7400", "7401"} {
		api.forward(t, port)
	}
	k.prepare(t)
}

func (k *kube) stop(t *testing.T, cmd *exec.Cmd) {
	if t.Failed() {
		t.Log(k.try(`tail -n 5 "$1"/{cluster,node1,node2}.log; kubectl get pods -A -o wide; kubectl get events -A --field-selector type=Warning | tail -n 40
			kubectl -n storage logs -l app.kubernetes.io/name=agentdrive --all-containers --prefix --tail 15 --max-log-requests 30`, k.dir))
	}
	// Loop devices belong to the machine. These go when their last user has.
	k.try(`losetup -ln -O NAME,BACK-FILE | awk -v own="^/var/lib/$CLUSTER/" '$2 ~ own {print $1}' | xargs -r losetup -d`)
	cmd.Process.Kill()
	cmd.Wait()
	roots, _ := os.ReadFile(filepath.Join(k.dir, "cgroups"))
	for root := range strings.FieldsSeq(string(roots)) {
		var groups []string
		filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.IsDir() {
				groups = append(groups, path)
			}
			return nil
		})
		for _, group := range slices.Backward(groups) {
			for start := time.Now(); syscall.Rmdir(group) == syscall.EBUSY; time.Sleep(100 * time.Millisecond) {
				if time.Since(start) > time.Minute {
					t.Fatalf("processes are left in %s", group)
				}
			}
		}
	}
}

// push does not compress: the nodes share the test's processors.
func push(t *testing.T, ref string, config *v1.ConfigFile, layers ...tarball.Opener) {
	config.RootFS.DiffIDs = nil
	img, err := mutate.ConfigFile(empty.Image, config)
	must(t, err)
	for _, open := range layers {
		layer, err := tarball.LayerFromOpener(open, tarball.WithCompressionLevel(gzip.NoCompression))
		must(t, err)
		img, err = mutate.AppendLayers(img, layer)
		must(t, err)
	}
	tag, err := name.NewTag(testRegistry + "/" + ref)
	must(t, err)
	must(t, remote.Write(tag, img))
}

// layerOf returns a layer with a copy of a file, and symbolic links to it.
func layerOf(t *testing.T, name, file string, links ...string) tarball.Opener {
	content, err := os.ReadFile(file)
	must(t, err)
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	must(t, w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(content))}))
	_, err = w.Write(content)
	must(t, err)
	for _, link := range links {
		must(t, w.WriteHeader(&tar.Header{Name: link, Typeflag: tar.TypeSymlink, Linkname: "/" + name}))
	}
	must(t, w.Close())
	return func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(layer.Bytes())), nil }
}

// pushProgram makes an image of a static program, which is also its shell if it is BusyBox.
func pushProgram(t *testing.T, ref, file string, args ...string) {
	program := "/bin/" + filepath.Base(file)
	config := &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: append([]string{program}, args...)},
	}
	push(t, ref, config, layerOf(t, program[1:], file, "bin/sh"))
}

// pushArchive pushes the output of scripts/image, and makes it trust a certificate.
func pushArchive(t *testing.T, ref, archive, certificate string) {
	img, err := tarball.ImageFromPath(archive, nil)
	must(t, err)
	config, err := img.ConfigFile()
	must(t, err)
	layers, err := img.Layers()
	must(t, err)
	var openers []tarball.Opener
	for _, layer := range layers {
		openers = append(openers, layer.Uncompressed)
	}
	push(t, ref, config, append(openers, layerOf(t, "etc/ssl/certs/test.pem", certificate))...)
}
