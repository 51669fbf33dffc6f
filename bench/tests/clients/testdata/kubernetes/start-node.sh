#!/bin/bash
# Runs node N in new cgroups and namespaces, and connects it to the bridge "cluster".
set -euo pipefail
n=$1

enter() {
  mkdir "$1"
  echo "$1" >>cgroups
  if [ -e "$1/cpuset.cpu_exclusive" ]; then # v1 starts without processors
    cat "$1/../cpuset.cpus" >"$1/cpuset.cpus"
    cat "$1/../cpuset.mems" >"$1/cpuset.mems"
  fi
  echo $$ >"$1/cgroup.procs"
}

# Under v2, only the root and a cgroup without processes can give controllers to their children. So the node's
# cgroup is not below the test's, and the node's own processes move on into a leaf.
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
  echo +cpu +cpuset +memory +pids >/sys/fs/cgroup/cgroup.subtree_control
  unified=/sys/fs/cgroup/$CLUSTER-$n
  enter "$unified"
else
  while IFS=: read -r _ controller path; do
    controller=${controller:-unified}
    dir=/sys/fs/cgroup/${controller#name=}${path%/}/$CLUSTER-$n
    enter "$dir"
    [ "$controller" != unified ] || unified=$dir
  done <<<"$(cat /proc/self/cgroup)"
fi
mkdir -p "$unified/system" "node$n"
cd "node$n"
exec 3</proc/self/ns/net
exec unshare --cgroup sh -ec 'echo $$ >"$0/cgroup.procs"; exec "$@"' "$unified/system" \
  unshare --mount --net --uts --ipc --pid --fork --mount-proc bash "$(dirname "$0")/node.sh" "$n"
