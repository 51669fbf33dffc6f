package e2e

import (
	"testing"

	"agentdrive/bench/cluster"
)

// inNamespaces starts a cluster, mounts its drive on /tmp/writer, and starts a container that shares /tmp/volume.
// "$inside COMMAND" runs a command in that container, from where the script's processes cannot be seen.
const inNamespaces = `set -x
exec 3<"$1"
mount -t tmpfs none /tmp
cd /tmp
cat <&3 >agentdrive
chmod 755 agentdrive
export PATH="/tmp:$PATH" HOME=/tmp AGENTDRIVE_DATA=/tmp/data
agentdrive up --detach --no-controlplane
agentdrive drive create demo
agentdrive mount demo writer
mkdir writer/src volume
mount -t tmpfs --make-shared none volume
mkfifo ready
unshare --pid --fork --mount-proc --propagation unchanged sh -c 'echo >ready; exec sleep 600' &
read line <ready
export container=$!
export inside="nsenter --pid=/proc/$container/ns/pid_for_children --mount=/proc/$container/ns/mnt"
`

// TestEventsAcrossProcessNamespaces has watchers that the daemon sees from above, as those of a pod, and watchers that
// the daemon cannot see, because it runs in a container itself.
func TestEventsAcrossProcessNamespaces(t *testing.T) {
	cluster.Need(t, "unshare", "nsenter", "python3")
	needTakeover(t)
	const work = `
agentdrive mount demo host
unshare --pid --fork --mount-proc python3 -c "$2" host/src 'echo text >writer/src/pod' 100:pod 8:pod

: The watcher makes no request, because the kernel has just cached the attributes.
$inside agentdrive mount demo /tmp/volume/quiet
$inside stat /tmp/volume/quiet
python3 -c "$2" /tmp/volume/quiet 'echo text >writer/top' 100:top 8:top

: This mount is not shared, so only a request shows the watcher. It must outlast the daemon.
$inside agentdrive mount demo /tmp/private --json >mounted
src=/proc/$container/root/tmp/private/src
python3 -c "$2" $src 'echo text >writer/src/outside' 100:outside 8:outside
export daemon=$(python3 -c 'import json; print(json.load(open("mounted"))["pid"])')
python3 -c "$2" $src '$inside sh -c "kill -KILL $daemon" && echo text >writer/src/later' 100:later 8:later

: This merge is too large to list its changes. The second event shows that the daemon has finished with the first.
mkdir writer/lib
python3 -c "$2" volume/quiet/lib 'touch writer/lib/old; sync writer/lib/old' 100:old
python3 -c "$2" volume/quiet/lib 'touch writer/lib/watched; sync writer/lib/watched' 100:watched
agentdrive drive fork demo fork
agentdrive mount fork fork
(cd fork; rm lib/old lib/watched; mkdir many; cd many; seq -f %0200.0f 1500 | xargs touch)
export await="$2"
python3 -c "$2" volume/quiet/lib/watched 'python3 -c "$await" volume/quiet/lib "agentdrive drive merge fork" 200:old 200:watched' 400:`
	if err := try("/", "unshare", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", inNamespaces+work, "sh", binary, awaitEvents); err != nil {
		t.Fatal(err)
	}
}
