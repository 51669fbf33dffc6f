# A driver without the cluster key.
start_cluster --nodes 1
start_docker
import_busybox docker
data=$AGENTDRIVE_DATA
unset AGENTDRIVE_DATA
mkdir elsewhere && cd elsewhere
agentdrive login http://127.0.0.1:7400 <"$data/controlplane/key"
agentdrive drive create project
echo first | agentdrive cp - project:/notes

: With a login.
start_driver
docker volume create -d agentdrive -o fork=project try-1
fails 'cluster key' docker volume create -d agentdrive -o drive=project -o uid=1000 mine
docker run -d --init --name first -v try-1:/app busybox sleep 1000
stop KILL $driver
start_driver
docker run --rm -v try-1:/app busybox sh -c 'echo second >/app/notes'
is second docker exec first cat /app/notes
docker rm -f first
agentdrive drive merge try-1
docker volume rm try-1
is '' eval 'agentdrive drive list | grep try-1 || true'
stop TERM $driver

: With a token.
agentdrive token create project --read-only --data "$data" >token
agentdrive drive create other
start_driver --data guest --token-file token --servers "$(grep -o '127.0.0.1:[0-9]*' "$data/cluster.json" | head -n 1)"
fails 'does not allow forks' docker volume create -d agentdrive -o fork=project try-2
fails 'token is' docker volume create -d agentdrive -o drive=other other
docker volume create -d agentdrive -o drive=project project
is second docker run --rm -v project:/app busybox cat /app/notes
fails 'Read-only' docker run --rm -v project:/app busybox touch /app/new
docker volume rm project
