//go:build long

package oci

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/internal/errs"
)

// unifiedGuestInit first leaves the initramfs, in which runc cannot change a root.
const unifiedGuestInit = `#!/bin/busybox sh
if [ -d /real ]; then
	/bin/busybox mount -t tmpfs -o mode=755 root /real
	/bin/busybox cp -a /bin /lib* /usr /init /real
	exec /bin/busybox switch_root /real /init
fi
/bin/busybox --install -s /bin
mkdir /proc /sys /dev /tmp /run /etc /sbin; ln -s /bin/busybox /sbin/modprobe
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t cgroup2 -o nsdelegate none /sys/fs/cgroup
depmod; modprobe -a loop tun virtio_pci virtio_blk
mount -t ext4 /dev/vda /tmp
PATH=/usr/bin:/bin ` + insideVariable + `=/bin/inside /bin/oci.test -test.v -test.skip '^Test(CgroupV2|StandbySwapsOut|ManyAtOnce)$'
poweroff -f
`

const bootUnifiedGuest = `
mkdir -p root/bin root/usr/bin root/real
cp "$(command -v busybox)" "$4" root/bin; cp "$1" root/bin/oci.test
for program in runc mkfs.erofs mkfs.ext4 bash; do
	cp "$(command -v $program)" root/usr/bin
done
ldd root/usr/bin/* root/bin/oci.test | grep -o '[[:space:]]/[^ ]*' | xargs -n 1 | sort -u | xargs cp -L --parents -t root
cp "$(command -v ldd)" root/usr/bin; ln -s /usr/bin/bash root/bin
printf %s "$3" >root/init; chmod +x root/init
(cd "$2" && find lib/modules -name '*.ko' | grep -E '/(virtio.*|nf.*|.*crc32c.*|loop|tun|veth|overlay|erofs)\.ko' | grep -v /nfs |
	xargs cp --parents -t "$OLDPWD/root")
(cd root && find . | busybox cpio -o -H newc >../initramfs)
mkfs.ext4 -q disk 1G
exec timeout 1500 qemu-system-x86_64 -accel tcg -m 2048 -nodefaults -display none -no-reboot -serial stdio \
	-kernel "$2"/boot/vmlinuz-* -initrd initramfs -append "console=ttyS0 loglevel=3 panic=-1 cgroup_no_v1=all" -drive file=disk,format=raw,if=virtio`

// TestCgroupV2 runs this package's tests in a QEMU guest that has only cgroup v2, and no network device.
// Emulation is too slow for TestManyAtOnce.
func TestCgroupV2(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	kernel, err := filepath.Abs("../../../bin/tools/guest-kernel") // from `make test-vm`
	if err != nil {
		t.Fatal(err)
	}
	inside, _ := shared(t)
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", bootUnifiedGuest, "sh", self, kernel, unifiedGuestInit, inside)
	cmd.Dir = t.TempDir()
	var out strings.Builder
	cmd.Stdout = io.MultiWriter(&out, t.Output())
	cmd.Stderr = cmd.Stdout
	err = cmd.Run()
	text := strings.ReplaceAll(out.String(), "\r", "")
	if err != nil || !strings.Contains(text, "\nPASS\n") || strings.Contains(text, "--- SKIP") {
		t.Errorf("not all tests passed in the guest: %v", err)
	}
}

func TestToolboxMemoryLimit(t *testing.T) {
	h, disk := newHost(t), filepath.Join(t.TempDir(), "disk")
	if out, err := exec.Command("mkfs.ext4", "-q", "-b4096", disk, "32M").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	ctx := testContext(t)
	err := h.WithToolbox(ctx, ToolboxConfig{Programs: []string{"busybox"}, Disk: disk, MemoryMiB: 64}, func(box *Toolbox) error {
		allocate := func(size string) error {
			return box.Run(ctx, Command{Args: []string{"busybox", "dd", "if=/dev/zero", "of=/dev/null", "count=1", "bs=" + size}, Stderr: t.Output()})
		}
		if err := allocate("100M"); !errs.Is(err, errs.Quota) {
			t.Errorf("above the limit: %v", err)
		}
		return allocate("10M")
	})
	if err != nil {
		t.Error(err)
	}
}
