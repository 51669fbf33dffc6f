package clients

import (
	"os"
	"path/filepath"
	"testing"

	"agentdrive/bench/cluster"
)

// vmFlags are the flags of `up` for emulated virtual machines.
func vmFlags(t *testing.T) []string {
	cluster.Need(t, "qemu-system-x86_64")
	return []string{"--sandbox-runtime", "vm", "--vm-accelerator", "software", "--vm-kernel", guestKernel(t, "guest-kernel")}
}

// guestKernel finds a kernel that scripts/install has unpacked.
func guestKernel(t *testing.T, name string) string {
	pattern, err := filepath.Abs("../../../bin/tools/" + name + "/boot/vmlinuz-*")
	kernels, _ := filepath.Glob(pattern)
	if len(kernels) == 0 {
		t.Fatal("run scripts/install", name, pattern, err)
	}
	return kernels[0]
}

func newVMCluster(t *testing.T, flags ...string) *cluster.Cluster {
	return startVMCluster(t, append(vmFlags(t), flags...))
}

func startVMCluster(t *testing.T, flags []string) *cluster.Cluster {
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: append(flags, "--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0")})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	return c
}

func TestVMBootsAndMounts(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "off")
	do(t, c, "drive", "create", "shared")
	do(t, c, "drive", "set", "shared", "--history", "1h")
	do(t, c, "sandbox", "create", "guest", "--memory", "256", "--drive", "shared=/mnt/shared", "--timeout", "5m")
	wantOutput(t, c, "guest", "cat /sys/class/dmi/id/sys_vendor; hostname >/mnt/shared/name", "QEMU")
	wantLastAuthor(t, c, "shared", "sandbox/guest")
	do(t, c, "sandbox", "delete", "guest")
	if got, err := os.ReadFile(filepath.Join(c.Mount("shared", "host"), "name")); string(got) != "guest\n" {
		t.Errorf("the host reads %q, %v", got, err)
	}
}
