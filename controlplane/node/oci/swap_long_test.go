//go:build long

package oci

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// swapGuestInit fills 64 MiB in a cgroup with a sandbox's limits, and runs the test.
const swapGuestInit = `#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t tmpfs tmp /tmp
depmod; modprobe virtio_pci; modprobe virtio_blk
mkswap /dev/vda; swapon /dev/vda
cd /sys/fs/cgroup
if [ $cgroups = v2 ]; then
	mount -t cgroup2 none .; cd "$PWD"; mkdir -p agentdrive/s
	echo +memory | tee cgroup.subtree_control agentdrive/cgroup.subtree_control
	echo 128M >agentdrive/s/memory.max; echo 0 >agentdrive/s/memory.swap.max
else
	mount -t tmpfs none .; cd "$PWD"; mkdir memory unified
	mount -t cgroup -o memory none memory; mount -t cgroup2 none unified
	mkdir -p memory/agentdrive/s unified/agentdrive/s
	echo 128M | tee memory/agentdrive/s/memory.limit_in_bytes memory/agentdrive/s/memory.memsw.limit_in_bytes
fi
sh -c 'for group in $(find . -path "*/s/cgroup.procs"); do echo $$ >$group; done; head -c 67108864 /dev/zero >/tmp/file; sleep 600 &'
SWAP_GUEST=1 /bin/oci.test -test.run '^TestStandbySwapsOut$'
poweroff -f
`

// TestStandbySwapsOut runs itself in a QEMU guest, so that the host needs no swap.
func TestStandbySwapsOut(t *testing.T) {
	if os.Getenv("SWAP_GUEST") != "" {
		swapOutInGuest(t)
		return
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	kernel, err := filepath.Abs("../../../bin/tools/guest-kernel") // from `make test-long`
	if err != nil {
		t.Fatal(err)
	}
	const boot = `
		mkdir -p root/bin root/proc root/sys root/dev root/tmp
		cp "$(command -v busybox)" root/bin; cp "$1" root/bin/oci.test
		printf %s "$3" >root/init; chmod +x root/init
		(cd "$2" && find lib/modules -name 'virtio*.ko' | xargs cp --parents -t "$OLDPWD/root")
		(cd root && find . | busybox cpio -o -H newc >../initramfs)
		truncate -s 256M swap
		exec timeout 600 qemu-system-x86_64 -accel tcg -m 512 -nodefaults -display none -no-reboot -serial stdio \
			-kernel "$2"/boot/vmlinuz-* -initrd initramfs -append "console=ttyS0 quiet panic=-1 cgroups=$4" -drive file=swap,format=raw,if=virtio`
	for _, cgroups := range []string{"v2", "hybrid"} {
		t.Run(cgroups, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "sh", "-ec", boot, "sh", self, kernel, swapGuestInit, cgroups)
			cmd.Dir = t.TempDir()
			if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "PASS") {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
}

func swapOutInGuest(t *testing.T) {
	swapped := func() uint64 {
		var host unix.Sysinfo_t
		if err := unix.Sysinfo(&host); err != nil {
			t.Fatal(err)
		}
		return (host.Totalswap - host.Freeswap) * uint64(host.Unit)
	}
	if err := setControl(unifiedGroup("s"), "cgroup.freeze", "1"); err != nil || swapped() > 1<<20 {
		t.Fatalf("%v; %d bytes are in swap at the start", err, swapped())
	}
	swapOut("s")
	for deadline := time.Now().Add(waitLimit); swapped() < 60<<20; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("only %d bytes were swapped out", swapped())
		}
	}
	if err := new(Runtime).Thaw("s"); err != nil {
		t.Fatal(err)
	}
	if data, err := os.ReadFile("/tmp/file"); err != nil || len(data) != 64<<20 {
		t.Errorf("%d bytes, %v", len(data), err)
	}
}
