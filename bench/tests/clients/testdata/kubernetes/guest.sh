#!/bin/bash
# Runs node N in a QEMU guest that has only cgroup v2. $GUEST_KERNEL is an unpacked kernel of Debian.
# The node starts with $IMAGE. The guest reads the host's programs, and can write only to the current directory.
set -euo pipefail
n=$1
root=$PWD/guest/root
mkdir -p "$root"/{bin,proc,host,changes,new} "node$n/lib"
cp "$(command -v busybox)" "$root/bin"
(cd "$GUEST_KERNEL" && find lib/modules -name '*.ko' |
  grep -E '/(netfilter|bridge|802|llc|9p|netfs|fscache|overlayfs|fuse|ext4|jbd2|virtio)/|/(virtio_(blk|net)|.*failover|.*crc(16|32c).*|mbcache|erofs|loop|tun|veth)\.ko' |
  xargs cp --parents -t "$root")
busybox depmod -b "$root" "$(ls "$root/lib/modules")"

cat >"$root/init" <<'END'
#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
modprobe -a virtio_pci virtio_net virtio_blk 9pnet_virtio 9p overlay crc32c_generic ext4 loop fuse tun br_netfilter
mount -t 9p -o ro,cache=loose,msize=512000 host /host
mount -t tmpfs changes /changes
mkdir /changes/upper /changes/work
mount -t overlay -o lowerdir=/host,upperdir=/changes/upper,workdir=/changes/work root /new
cp -a /lib/modules /new/usr/lib
cp /bin/busybox /start /new
ln -sf /busybox /new/usr/sbin/modprobe
exec switch_root /new /bin/bash -e /start
END
chmod +x "$root/init"
cat >"$root/start" <<END
$(declare -p PATH KUBECONFIG CLUSTER CNI)
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t cgroup2 -o nsdelegate cgroup2 /sys/fs/cgroup
mount -t 9p cluster ${PWD@Q}
cd ${PWD@Q}
mount /dev/vda node$n/lib
ip link add cluster up type bridge
ip link set eth0 master cluster up
bash $(printf %q "$(dirname "$0")")/start-node.sh $n
END
(cd "$root" && find . | busybox cpio -o -H newc >../initramfs)
rm -r "$root"

# Unpacking the image would take the guest minutes.
echo 'disabled_plugins = ["cri", "opt"]' >guest/containerd.toml
unshare --mount sh -ec 'mount -t tmpfs tmpfs /run
  containerd --config guest/containerd.toml --root "$PWD/guest/lib/containerd" &
  until ctr -n k8s.io images pull --plain-http "$IMAGE"; do sleep 2; done # the test is still pushing it
  kill $!
  wait' >guest/containerd.log 2>&1
mkfs.ext4 -q -d guest/lib guest/disk 8G
rm -r guest/lib

ip tuntap add guest mode tap
ip link set guest master cluster up
# Without random addresses, QEMU translates each program only once.
exec qemu-system-x86_64 -accel tcg,tb-size=1024 -smp 2 -m 4096 -nodefaults -display none -no-reboot -serial stdio \
  -kernel "$GUEST_KERNEL"/boot/vmlinuz-* -initrd guest/initramfs \
  -append "console=ttyS0 loglevel=3 panic=-1 cgroup_no_v1=all norandmaps mitigations=off init_on_alloc=0" \
  -drive file=guest/disk,format=raw,if=virtio,cache=unsafe \
  -netdev tap,id=net,ifname=guest,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile= \
  -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap \
  -virtfs local,path=.,mount_tag=cluster,security_model=none,multidevs=remap
