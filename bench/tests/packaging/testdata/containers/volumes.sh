# What a user of Docker does with volumes.
start_cluster --nodes 1
start_driver
start_docker
import_busybox docker
agentdrive drive create project
echo first | agentdrive cp - project:/notes
agentdrive drive snapshot project v1
create() { docker volume create -d agentdrive "$@"; }
run() { docker run --rm --network none "$@"; }
mounts() { findmnt -rn -t fuse.agentdrive -o TARGET || true; }

: Several containers share one mount, and all volumes one daemon.
create -o fork=project try-1
create -o drive=project -o uid=1000 -o gid=1000 shared
docker run -d --init --name first -v try-1:/app -v shared:/shared busybox sleep 1000
run -v try-1:/app busybox sh -c 'echo second >/app/notes'
is second docker exec first cat /app/notes
is first docker exec first cat /shared/notes
is 2 eval 'mounts | wc -l'
is 1 eval "agentdrive status --json | python3 -c 'import json, sys; print(len({m[\"pid\"] for m in json.load(sys.stdin)[\"mounts\"]}))'"

: docker cp leaves a running container its mount, and works with a stopped one.
echo copied >file
docker cp file first:/app/copied
is 2 eval 'mounts | wc -l'
docker stop first
is '' mounts
is copied eval 'docker cp first:/app/copied - | tar -xO'
is '' mounts
docker rm first

: Other users need uid, or permission.
fails 'Permission denied' run -u 1000:1000 -v try-1:/app busybox touch /app/mine
is '1000 1000' run -u 1000:1000 -v shared:/app busybox sh -c 'echo mine >/app/mine; stat -c "%u %g" /app/mine'
is '0 0' run -v try-1:/app busybox stat -c '%u %g' /app/notes

: Snapshots, modes and subtrees.
create -o drive=project@v1 old
is notes run -v old:/app busybox ls /app
fails 'Read-only' run -v old:/app busybox touch /app/new
create -o drive=project -o append-only log
fails 'not permitted' run -v log:/app busybox rm /app/notes
create -o drive=project -o drivePath=/seeded seeded
create -o drive=project -o path=/empty empty
is 'from the image' run -v seeded:/seeded busybox cat /seeded/file
is 'from the image' agentdrive cat project:/seeded/file
is '' run -v empty:/seeded:nocopy busybox ls /seeded
is 'from the image' run -v try-1:/app -v seeded:/app/inner busybox cat /app/inner/file
fails 'the options are' create -o frok=project wrong

: An anonymous volume says what becomes of its fork.
anonymous=type=volume,dst=/app,volume-driver=agentdrive,volume-opt=fork=project
fails keep=true run --mount $anonymous busybox true
run --mount $anonymous,volume-opt=keep=false busybox true
run --mount $anonymous,volume-opt=keep=true busybox sh -c 'echo kept >/app/notes'
eventually 'test "$(docker volume ls -q | wc -l)" = 6'
is kept agentdrive cat "$(agentdrive drive list | grep -o '^project-[-a-z0-9]*'):/notes"

: A fork stays while somebody else has it mounted.
docker volume prune -f
agentdrive mount try-1 review
fails 'delete --force try-1' docker volume rm try-1
agentdrive umount review
docker volume rm try-1 shared old log seeded empty
fails 'no drive' agentdrive drive get try-1
is mine agentdrive cat project:/mine

: A drive that is deleted under a container.
create -o fork=project doomed
docker run -d --init --name second -v doomed:/app busybox sleep 1000
agentdrive drive delete --force doomed
agentdrive drive create doomed
fails 'was deleted' run -v doomed:/app busybox true
docker rm -f second
docker volume rm doomed
agentdrive drive get doomed
is '' mounts
