# Continues crashes.sh. The driver and Docker start before the cluster does.
start_driver
(eventually "test -S /run/docker.sock"; start_cluster) &
start_docker
eventually 'docker exec writer test -s /app/synced'
is durable docker exec writer cat /app/synced

: The order of a shutdown.
docker exec writer sh -c 'echo buffered >/app/last'
stop TERM $dockerd
is '' eval 'findmnt -rn -t fuse.agentdrive || true'
stop TERM $driver
agentdrive detach-all
is buffered agentdrive cat work:/last

: A stopped daemon leaves a dead mount, which the next container replaces.
start_driver
start_docker
eventually 'docker exec writer test -s /app/last'
docker update --restart no writer
agentdrive down
start_cluster
is buffered docker run --rm -v work:/app busybox cat /app/last
docker rm -f writer
docker volume rm work
fails 'no drive' agentdrive drive get work
