//go:build long

package packaging

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

const release06 = "1ec00e03"

// guestPrelude is what each script starts with.
const guestPrelude = `
export AGENTDRIVE_DATA=/var/lib/agentdrive/local AGENTDRIVE_TIMEOUT=10m
healthy() { agentdrive status --wait --for healthy; }
await() { until "$@"; do systemctl is-failed --quiet agentdrive && exit 1; sleep 1; done; }
same() { test "$(cat "$1")" = "$2"; }
`

// The guest cannot download a sandbox image, so it makes an image of busybox.
const installRelease = `
test "$(stat -fc %T /sys/fs/cgroup)" = cgroup2fs
dpkg -i agentdrive_0.6.0_amd64.deb
mkdir -p /var/lib/agentdrive /mnt/demo
echo 'LABEL=data /var/lib/agentdrive ext4 nofail 0 0' >/etc/fstab
echo 'demo /mnt/demo agentdrive _netdev 0 0' >>/etc/fstab
systemctl daemon-reload
mount /var/lib/agentdrive
echo AGENTDRIVE_TIMEOUT=10m >>/etc/agentdrive/local.env
systemctl enable --now agentdrive agentdrive-detach@client
await agentdrive sandbox list
healthy

mkdir -p image/root/{bin,etc,tmp}
cp /usr/bin/busybox image/root/bin
chroot image/root /bin/busybox --install -s /bin
cd image
tar -C root -cf root.tar .
echo '{"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin"]},
  "rootfs": {"type": "layers", "diff_ids": ["sha256:'$(sha256sum <root.tar | cut -d' ' -f1)'"]}}' >config.json
echo '[{"Config": "config.json", "Layers": ["root.tar"]}]' >manifest.json
tar -cf image.tar manifest.json config.json root.tar
agentdrive image import blaxel/base-image image.tar

agentdrive drive create demo
mount /mnt/demo
head -c 3M /dev/urandom | tee /mnt/demo/data >/root/data
agentdrive volume create db --size 64MiB
agentdrive volume attach db /mnt/db
cp /root/data /mnt/db/data
agentdrive sandbox create old --memory 256 --drive demo=/mnt/demo
`

// The lines of the manual come between these two.
const beforeUpgrade = `
exec 3>/mnt/demo/open 4>/mnt/db/open
echo before >&3; echo before >&4
rm agentdrive_0.6.0_amd64.deb
`

const afterUpgrade = `
echo after >&3; echo after >&4
same /mnt/demo/open $'before\nafter'; same /mnt/db/open $'before\nafter'
agentdrive stats /mnt/demo | grep 'build_info.*1\.2\.3'
test "$(agentdrive sandbox exec old 'sha256sum </mnt/demo/data')" = "$(sha256sum <data)"
`

const readmeLoop = `
agentdrive doctor
agentdrive mount demo /mnt/b
agentdrive sandbox create hello --memory 256 --drive demo=/mnt/demo
echo hello >/mnt/demo/greeting
same /mnt/b/greeting hello
test "$(agentdrive sandbox exec hello 'cat /mnt/demo/greeting')" = hello

git config --global user.name Test; git config --global user.email test@example.org
git init -q shop; cd shop; echo green >color; git add color; git commit -m first
agentdrive try --name red -- sh -c 'echo red >color'
same color green
git merge "$(git branch --list 'agentdrive/shop-*red' --format '%(refname)')"
same color red
`

const buildProject = `
mkdir project; cd project
printf 'name = "built"\ntype = "sandbox"\n[runtime]\nmemory = 256\n' >blaxel.toml
printf 'FROM blaxel/base-image\nRUN echo made >/made\n' >Dockerfile
agentdrive deploy
test "$(agentdrive sandbox exec built 'cat /made')" = made
`

const crashService = `
agentdrive sandbox exec hello 'echo kept >/dev/shm/memory'
restarted() { test "$(systemctl show -P NRestarts agentdrive)" = $1 && systemctl is-active agentdrive; }
count=0
for signal in SEGV KILL; do
  kill -$signal "$(systemctl show -P MainPID agentdrive)"
  await restarted $((++count))
  healthy
  echo $signal | dd of=/mnt/demo/crash conv=fsync
  echo $signal | dd of=/mnt/db/crash conv=fsync
  test "$(agentdrive sandbox exec hello 'cat /mnt/demo/crash /dev/shm/memory')" = $signal$'\nkept'
done
`

// Nothing is synced before the reboot, and afterwards the data disk is late, as a cloud's disk can be.
const beforeReboot = `
mkdir -p /etc/systemd/system/var-lib-agentdrive.mount.d
printf '[Unit]\nRequires=slow-disk.service\nAfter=slow-disk.service\n' >/etc/systemd/system/var-lib-agentdrive.mount.d/slow.conf
printf '[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=sleep 45\n' >/etc/systemd/system/slow-disk.service
agentdrive sandbox exec hello 'echo sandbox >/mnt/demo/unsynced-sandbox'
echo mount >/mnt/b/unsynced-mount
echo fstab >/mnt/demo/unsynced-fstab
echo volume >/mnt/db/unsynced
`

const afterBoot = `
systemctl is-system-running --wait || { systemctl --failed; false; }
mountpoint /mnt/demo
cmp data /mnt/demo/data
agentdrive volume attach db /mnt/db
healthy
cmp data /mnt/db/data
mkdir -p /mnt/root; mount --bind / /mnt/root
test -z "$(ls -A /mnt/root/var/lib/agentdrive)"
agentdrive sandbox create --memory 256 --drive demo=/mnt/demo "new-$(date +%s)"
`

const afterReboot = `
for writer in sandbox mount fstab; do same /mnt/demo/unsynced-$writer $writer; done
same /mnt/db/unsynced volume
echo drive | dd of=/mnt/demo/synced conv=fsync; sync /mnt/demo
echo volume | dd of=/mnt/db/synced conv=fsync
`

const afterPowerCut = `
same /mnt/demo/synced drive
same /mnt/db/synced volume
agentdrive fsck
`

// buildDebOf returns the package that a source tree builds.
func buildDebOf(t *testing.T, source, version string) string {
	dist := t.TempDir()
	mustRun(t, source, []string{"ARCHES=amd64", "VERSION=" + version, "DIST=" + dist}, testnet.Installer("scripts/package")...)
	return filepath.Join(dist, "agentdrive_"+version+"_amd64.deb")
}

// A host installs release 0.6, upgrades it, works, and goes through crashes, a reboot and a power cut.
func TestVMDebian13(t *testing.T) {
	cluster.Need(t, "qemu-system-x86_64", "mkfs.ext4", "debugfs")
	need.Commit(t, release06)
	page, err := os.ReadFile("../../../docs/operations/upgrades.md")
	noError(t, err)
	upgrade := regexp.MustCompile("(?s)```sh\n(dpkg .*?)```").FindSubmatch(page)
	if upgrade == nil {
		t.Fatal("the manual has no commands that upgrade the package")
	}
	released := t.TempDir()
	mustRun(t, "../../..", nil, "sh", "-c", `git archive $0 | tar -x -C $1`, release06, released)

	g := newGuest(t, buildDebOf(t, released, "0.6.0"), buildDebOf(t, "../../..", "1.2.3"))
	step := func(name, script string) {
		t.Helper()
		g.run(name, guestPrelude+script)
	}
	step("install 0.6", installRelease)
	step("upgrade", beforeUpgrade+string(upgrade[1])+afterUpgrade)
	step("the README's loop", readmeLoop)
	step("build", buildProject)
	step("crash", crashService)
	step("write without fsync", beforeReboot)
	log := g.shutDown()
	if regexp.MustCompile(`(agentdrive|mnt-).*(timed out|Failed with result)|ordering cycle`).MatchString(log) {
		t.Errorf("the shutdown was not clean:\n%s", log)
	}
	g.boot()
	step("after the reboot", afterBoot+afterReboot)
	g.cutPower()
	g.boot()
	step("after the power cut", afterBoot+afterPowerCut)
}
