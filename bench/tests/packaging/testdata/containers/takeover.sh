# A container keeps its open file while the mount daemon is replaced.
start_cluster --nodes 1
start_driver
start_docker
import_busybox docker
agentdrive drive create project
docker volume create -d agentdrive -o fork=project work
docker run -d --name writer -v work:/app busybox sh -ec '
  exec 3>/app/log
  echo before >&3
  touch /opened
  until [ -e /go ]; do sleep 0.1; done
  echo after >&3'
eventually 'docker exec writer test -e /opened'
agentdrive reload
daemon=$(<data/mounter/lock)
kill -KILL "$daemon"
eventually "! kill -0 $daemon"
docker exec -d writer touch /go
is 0 docker wait writer
is $'before\nafter' agentdrive cat work:/log
docker rm writer
docker volume rm work
is '' eval 'findmnt -rn -t fuse.agentdrive || true'
