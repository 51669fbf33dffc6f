//go:build long

package packaging

import (
	"bytes"
	"compress/gzip"
	"debug/elf"
	"debug/macho"
	"encoding/binary"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/testnet"
)

func TestMain(m *testing.M) {
	testnet.Isolate()
	m.Run()
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustRun(t *testing.T, dir string, env []string, args ...string) {
	t.Helper()
	if r := cluster.Exec(t.Context(), dir, 30*time.Minute, env, args...); r.Code != 0 {
		t.Fatal(r)
	}
}

const firstUse = `
trap 'agentdrive down' EXIT
agentdrive up --detach --api 127.0.0.1:0 --gateway 127.0.0.1:0
agentdrive drive create demo
agentdrive mount demo a
echo hello >a/file
(mkdir elsewhere && cd elsewhere && agentdrive umount ../a)
agentdrive mount demo b
test ! -e a/file
test "$(cat b/file)" = hello
`

// embeddedMachine returns the machine of the compressed program in a binary, or EM_NONE.
func embeddedMachine(t *testing.T, file string) elf.Machine {
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	const gzipMagic = "\x1f\x8b\x08"
	for {
		start := bytes.Index(data, []byte(gzipMagic))
		if start < 0 {
			return elf.EM_NONE
		}
		var header elf.Header64
		r, err := gzip.NewReader(bytes.NewReader(data[start:]))
		if err == nil && binary.Read(r, binary.LittleEndian, &header) == nil && bytes.HasPrefix(header.Ident[:], []byte(elf.ELFMAG)) {
			return elf.Machine(header.Machine)
		}
		data = data[start+1:]
	}
}

func TestInstall(t *testing.T) {
	cluster.Need(t)
	run := func(dir string, env []string, args ...string) {
		t.Helper()
		mustRun(t, dir, env, args...)
	}
	dist := t.TempDir()
	run("../../..", nil, testnet.Installer("make", "package", "VERSION=v1.2.3", "DIST="+dist)...)
	run("../../..", []string{"GOBIN=" + dist + "/go/bin"}, "go", "install", "./cmd/agentdrive")
	run(dist, nil, "sha256sum", "--check", "SHA256SUMS")

	prefixes := []string{"go"}
	for arch, machine := range map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64} {
		run(dist, nil, "dpkg-deb", "--extract", "agentdrive_1.2.3_"+arch+".deb", arch)
		run(dist, nil, "tar", "-C", arch, "-xf", "agentdrive_1.2.3_"+arch+".tar.gz")
		for _, prefix := range []string{arch + "/usr", arch + "/agentdrive"} {
			run(filepath.Join(dist, prefix), nil, "ls", "lib/systemd/system/agentdrive-metaserver.service",
				"sbin/mount.agentdrive", "sbin/umount.fuse.agentdrive",
				"share/man/man1/agentdrive-drive-create.1.gz", "share/bash-completion/completions/agentdrive")
			binary, err := elf.Open(filepath.Join(dist, prefix, "bin/agentdrive"))
			if err != nil {
				t.Fatal(err)
			}
			binary.Close()
			if binary.Machine != machine {
				t.Errorf("%s: built for %v", prefix, binary.Machine)
			}
			if guest := embeddedMachine(t, filepath.Join(dist, prefix, "bin/agentdrive")); guest != machine {
				t.Errorf("%s: its guest is built for %v", prefix, guest)
			}
			if arch == runtime.GOARCH {
				prefixes = append(prefixes, prefix)
			}
		}
	}
	for arch, cpu := range map[string]macho.Cpu{"amd64": macho.CpuAmd64, "arm64": macho.CpuArm64} {
		dir := t.TempDir()
		run(dist, nil, "tar", "-C", dir, "-xf", "agentdrive_1.2.3_darwin_"+arch+".tar.gz")
		binary, err := macho.Open(filepath.Join(dir, "agentdrive/bin/agentdrive"))
		if err != nil {
			t.Fatal(err)
		}
		binary.Close()
		if binary.Cpu != cpu {
			t.Errorf("darwin/%s: built for %v", arch, binary.Cpu)
		}
	}
	for _, prefix := range prefixes {
		run(t.TempDir(), []string{"PATH=" + filepath.Join(dist, prefix, "bin") + ":" + os.Getenv("PATH")}, "sh", "-exc", firstUse)
	}
}
