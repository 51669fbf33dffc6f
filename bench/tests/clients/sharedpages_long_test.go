//go:build long

package clients

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/testing/need"
)

var modelFile = flag.String("model", "", "safetensors file for TestSandboxesShareAModel; default: a generated one")

// mapModel prints the digest of the model, and leaves a process that keeps all of it mapped.
const mapModel = `python3 -c "
import hashlib, json, mmap, os, time
r, w = os.pipe()
if os.fork():
    os.close(w)
    print(os.read(r, 64).decode())
    exit()
os.setsid()
with open('/work/model.safetensors', 'rb') as f:
    m = mmap.mmap(f.fileno(), 0, access=mmap.ACCESS_COPY)
assert json.loads(m[8:8 + int.from_bytes(m[:8], 'little')])
open('/tmp/pid', 'w').write(str(os.getpid()))
os.closerange(0, 3)
os.write(w, hashlib.sha256(m).hexdigest().encode())
time.sleep(3600)"`

func TestSandboxesShareAModel(t *testing.T) {
	const sandboxes, tensorBytes = 20, 64 << 20
	cluster.Need(t)
	need.Linux(t, 6, 12)
	need.Check(t, "FUSE passthrough", kernel.CheckSharedPages())
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	path := *modelFile
	if path == "" {
		path = filepath.Join(t.TempDir(), "model")
		header, tensor := fmt.Sprintf(`{"w":{"dtype":"U8","shape":[%d],"data_offsets":[0,%[1]d]}}`, tensorBytes), make([]byte, tensorBytes)
		rand.Read(tensor)
		if err := os.WriteFile(path, slices.Concat(binary.LittleEndian.AppendUint64(nil, uint64(len(header))), []byte(header), tensor), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	model, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Nodes: 1, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	do(t, c, "drive", "create", "models")
	do(t, c, "drive", "set", "models", "--shared-pages")
	do(t, c, "cp", path, "models:/model.safetensors")
	digest := fmt.Sprintf("%x", sha256.Sum256(model))
	for i := range sandboxes {
		do(t, c, "sandbox", "create", fmt.Sprint("s", i), "--memory", "1024", "--drive-fork", "models=/work")
		wantOutput(t, c, fmt.Sprint("s", i), mapModel, digest)
	}
	wantOneCopy := func(first int) {
		t.Helper()
		var kib float64
		for i := first; i < sandboxes; i++ {
			out := do(t, c, "sandbox", "exec", fmt.Sprint("s", i), "grep -A6 model.safetensors /proc/$(cat /tmp/pid)/smaps | grep ^Pss:")
			share, _ := strconv.ParseFloat(strings.Fields(out)[1], 64)
			kib += share
		}
		copies := kib * 1024 / float64(len(model))
		t.Logf("%d sandboxes have %.3f copies of %d MiB in memory", sandboxes-first, copies, len(model)>>20)
		if copies < 0.9 || copies > 1.1 {
			t.Error("want one copy")
		}
	}
	wantOneCopy(0)
	if !read[struct {
		Shared bool `json:"shared_pages"`
	}](t, c, "drive", "get", "models-s1").Shared || !strings.Contains(do(t, c, "locks", "models-s1"), "shared-pages") {
		t.Error("a fork does not show the setting and the lock")
	}
	do(t, c, "drive", "snapshot", "models-s1", "one")
	do(t, c, "sandbox", "delete", "s0") // it has loaded the pages
	wantOneCopy(1)
	do(t, c, "cp", bin, "models-s1:/model.safetensors")
	wantOutput(t, c, "s1", "cd /work; chmod +x model.safetensors; ./model.safetensors help >/dev/null && echo ran", "ran")
	wantOutput(t, c, "s2", mapModel, digest)
}
