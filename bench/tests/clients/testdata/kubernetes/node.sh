#!/bin/bash
# Runs node N in its new namespaces. Descriptor 3 is the test's network namespace.
set -euo pipefail
n=$1
hostname node$n

ip link set lo up
ip link add eth0 type veth peer name node$n netns /proc/self/fd/3
nsenter --net=/proc/self/fd/3 ip link set node$n master cluster up
exec 3<&-
ip addr add 10.99.0.1$n/24 dev eth0
ip link set eth0 up
ip route add default via 10.99.0.1
echo 1 >/proc/sys/net/ipv4/ip_forward

version=$(stat -fc %T /sys/fs/cgroup)
mount -t sysfs sysfs /sys
if [ "$version" = cgroup2fs ]; then
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
else
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while IFS=: read -r _ controller _; do
    if [ -n "$controller" ]; then
      mount --mkdir -t cgroup -o "${controller/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controller#name=}"
    else
      mount --mkdir -t cgroup2 cgroup2 /sys/fs/cgroup/unified
    fi
  done </proc/self/cgroup
fi
mkdir -p lib/kubelet log cni
mount --bind lib /var/lib
mount --bind log /var/log
mount -t tmpfs tmpfs /run

# The kubelet would change these for the whole machine.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  fake=$(mktemp -p /run)
  echo "${setting#*=}" >"$fake"
  mount --bind "$fake" "/proc/sys/${setting%=*}"
done
mount --make-rshared /

cat >cni/10-bridge.conflist <<EOF
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
 "ipam": {"type": "host-local", "subnet": "10.244.$n.0/24"}}]}
EOF
cat >containerd.toml <<EOF
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "10.99.0.1:5000/pause:1"
registry.config_path = "$PWD/registries"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = {bin_dir = "$CNI", conf_dir = "$PWD/cni"}
[plugins."io.containerd.grpc.v1.cri".containerd]
discard_unpacked_layers = true
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes]
runc.runtime_type = "io.containerd.runc.v2"
second.runtime_type = "io.containerd.runc.v2"
runsc = {runtime_type = "io.containerd.runsc.v1", options = {TypeUrl = "io.containerd.runsc.v1.options", ConfigPath = "$PWD/runsc.toml"}}
EOF
mkdir -p registries/10.99.0.1:5000
printf '%s\n' 'server = "http://10.99.0.1:5000"' '[host."http://10.99.0.1:5000"]' >registries/10.99.0.1:5000/hosts.toml
cat >runsc.toml <<EOF
[runsc_config]
overlay2 = "none"
file-access = "shared"
dcache = "0"
EOF
echo 'nameserver 10.99.0.1' >resolv.conf
cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [10.99.0.1]
clusterDomain: cluster.local
resolvConf: $PWD/resolv.conf
volumePluginDir: /var/lib/kubelet/flex
failSwapOn: false
oomScoreAdj: 0
evictionHard: {nodefs.available: 100Mi}
imageGCHighThresholdPercent: 100
serializeImagePulls: false
EOF

containerd --config containerd.toml >containerd.log 2>&1 &
until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done
kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip 10.99.0.1$n >kubelet.log 2>&1 &
kube-proxy --kubeconfig "$KUBECONFIG" --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 \
  --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0 --cluster-cidr 10.244.0.0/16 >kube-proxy.log 2>&1 &
wait
