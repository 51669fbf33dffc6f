# Turns new mount, network and PID namespaces into a host for Docker and Podman, whose files are in the
# working directory. REPOSITORY is the checkout, and CGROUP names the parent of the containers' groups.
[ $$ = 1 ] || { echo "this needs namespaces of its own" >&2; exit 1; }
tools=$REPOSITORY/bin/tools
export PATH=$tools/docker-debian/usr/bin:$tools/docker-debian/usr/sbin:$PATH:/usr/sbin:/sbin:$tools
export HOME=$PWD AGENTDRIVE_DATA=$PWD/data DOCKER_HOST=unix:///run/docker.sock
unset DOCKER_CONTEXT DOCKER_CONFIG DOCKER_TLS_VERIFY CONTAINER_HOST XDG_RUNTIME_DIR XDG_CONFIG_HOME XDG_CACHE_HOME

mount --make-rshared /
mount -t tmpfs none /run
mount -t tmpfs none /opt
mount --bind -o ro /proc/sys/kernel/keys /proc/sys/kernel/keys # Docker would raise the machine's limits
for dir in etc var; do
  mkdir -p "overlays/$dir"/{changes,work}
  mount -t overlay -o "lowerdir=/$dir,upperdir=$PWD/overlays/$dir/changes,workdir=$PWD/overlays/$dir/work" none /$dir
done
ip link set lo up
mkdir -p /etc/docker /etc/containers .docker/cli-plugins
ln -sf "$(command -v docker-compose)" .docker/cli-plugins/
echo '{}' >/etc/docker/daemon.json
# Podman's default limits are above what a test that runs in a container may set.
cat >/etc/containers/containers.conf <<CONF
[containers]
default_ulimits = ["nofile=8192:8192", "nproc=8192:8192"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
CONF

# For --privileged, Docker 20.10 asks for every capability, and fails on a host that lacks one. This runc leaves that one out.
if [[ $(setpriv --dump | grep 'bounding set') != *sys_resource* ]]; then
  mkdir -p wrappers
  cat >wrappers/runc <<RUNC
#!/bin/sh
for arg; do
  case \$previous in
  --bundle) sed -i 's/"CAP_SYS_RESOURCE",//g' "\$arg/config.json" ;;
  --process) sed -i 's/"CAP_SYS_RESOURCE",//g' "\$arg" ;;
  esac
  previous=\$arg
done
exec $(command -v runc) "\$@"
RUNC
  chmod +x wrappers/runc
  PATH=$PWD/wrappers:$PATH
fi

# The limit only detects a hang.
eventually() {
  local end=$((SECONDS + 120))
  until eval "$1" >/dev/null 2>&1; do
    ((SECONDS < end)) || { echo "never true: $1" >&2; return 1; }
    sleep 0.2
  done
}

start_docker() { # flags
  dockerd --host "$DOCKER_HOST" --data-root "$HOME/docker" --cgroup-parent "/$CGROUP" --iptables=false "$@" >>"$HOME/dockerd.log" 2>&1 &
  dockerd=$!
  eventually 'docker info'
}

start_driver() { # flags
  agentdrive docker-driver "$@" >>"$HOME/driver.log" 2>&1 &
  driver=$!
  eventually 'curl -sf -X POST --unix-socket /run/docker/plugins/agentdrive.sock http://driver/Plugin.Activate'
}

start_cluster() { agentdrive up --detach "$@" >/dev/null; }

stop() { # signal pid
  kill "-$1" "$2"
  wait "$2" || true
}

podman() {
  local options=()
  [ "$1" != run ] || options=(--cgroup-parent "/$CGROUP")
  command podman --root "$HOME/podman" "$1" "${options[@]}" "${@:2}"
}

import_busybox() { # engine
  local root=$HOME/busybox
  mkdir -p "$root"/{bin,seeded}
  cp "$(command -v busybox)" "$root/bin/busybox"
  chroot "$root" /bin/busybox --install -s /bin
  echo 'from the image' >"$root/seeded/file"
  tar -C "$root" -c . | "$1" import - busybox
}

# fails TEXT COMMAND... requires a failure whose message has the text.
fails() {
  local output
  if output=$("${@:2}" 2>&1); then
    echo "succeeded: ${*:2}" >&2
    return 1
  fi
  grep -F -- "$1" <<<"$output" || { echo "$output" >&2; return 1; }
}

# is TEXT COMMAND... requires a success with that output.
is() {
  local output
  output=$("${@:2}")
  test "$output" = "$1"
}
