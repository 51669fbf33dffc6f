# Each program ends while a container has a file open. The end of this script is a power failure.
start_cluster --nodes 1
start_driver
start_docker --live-restore
import_busybox docker
agentdrive drive create project
for volume in work orphan; do docker volume create -d agentdrive -o fork=project $volume; done
docker run -d --init --name writer --restart always -v work:/app busybox sh -ec 'while :; do echo line; sleep 0.1; done >>/app/log'
lines() { agentdrive cat work:/log | wc -l; }
still_writes() {
  eventually lines
  eventually "(( \$(lines) > $(lines) ))"
  is 0 docker inspect -f '{{.RestartCount}}' writer
  docker run --rm -v work:/app busybox test -s /app/log
  is 1 eval 'findmnt -rn -t fuse.agentdrive | grep -c /work'
}
for signal in TERM KILL; do
  stop $signal $driver
  start_driver
  still_writes
done
fails 'stop the other driver' agentdrive docker-driver

: A container ends while Docker is dead, so its Unmount is lost.
docker run -d --name lost -v orphan:/app busybox sleep 1000
pid=$(docker inspect -f '{{.State.Pid}}' lost)
stop KILL $dockerd
kill -KILL "$pid"
start_docker --live-restore
still_writes
docker rm -f lost
docker volume rm orphan
fails 'no drive' agentdrive drive get orphan

: Queries need no cluster.
servers=$(cat data/run/*.pid)
kill -STOP $servers
stop KILL $driver
start_driver
is work docker volume ls -q
is work docker volume inspect -f '{{.Status.drive}}' work
kill -CONT $servers
still_writes
docker exec writer sh -c 'echo durable >/app/synced; sync /app/synced'
