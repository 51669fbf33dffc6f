# Podman counts a volume's users itself, and changes the owner of its own volumes.
start_cluster --nodes 1
start_driver
import_busybox podman
cat >>/etc/containers/containers.conf <<'CONF'
volume_plugin_timeout = 120
volume_plugins = {agentdrive = "/run/docker/plugins/agentdrive.sock"}
CONF
agentdrive drive create project
echo first | agentdrive cp - project:/notes
agentdrive drive snapshot project v1
create() { podman volume create --driver agentdrive "$@"; }
run() { podman run --rm --network none "$@"; }

fails 'the options are' create -o frok=project wrong
create -o fork=project try_1
create -o drive=project shared
create -o drive=project -o uid=1000 -o gid=1000 mine
create -o drive=project@v1 old
is first run -v old:/app busybox cat /app/notes
is '0 0' run -u 1000:1000 -v shared:/app busybox stat -c '%u %g' /app
run -u 1000:1000 -v mine:/app busybox touch /app/mine

podman run -d --name first --network none -v try_1:/app busybox sleep 1000
stop KILL $driver
start_driver
run -v try_1:/app busybox sh -c 'echo second >/app/notes'
is second podman exec first cat /app/notes
podman rm -f -t 0 first
fork=$(podman volume inspect try_1 --format '{{.Status.drive}}')
is second agentdrive cat "$fork:/notes"
podman volume prune -f
fails 'no drive' agentdrive drive get "$fork"
is '' eval 'findmnt -rn -t fuse.agentdrive || true'
