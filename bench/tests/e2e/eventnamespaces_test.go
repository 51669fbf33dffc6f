package e2e

import "testing"

// TestEventsAcrossProcessNamespaces has a watcher that the daemon sees from above, as that of a pod, and one that
// the daemon cannot see, because it runs in a container itself. The second must also outlast its daemon.
func TestEventsAcrossProcessNamespaces(t *testing.T) {
	fit(t, "unshare", "nsenter", "python3")
	needTakeover(t)
	const work = `set -x
exec 3<"$1"
mount -t tmpfs none /tmp
mount --make-shared /tmp
cd /tmp
cat <&3 >agentdrive
chmod 755 agentdrive
export PATH="/tmp:$PATH" HOME=/tmp AGENTDRIVE_DATA=/tmp/data
agentdrive up --detach --no-controlplane
agentdrive drive create demo
agentdrive mount demo writer
agentdrive mount demo host
mkdir writer/src
unshare --pid --fork --mount-proc python3 -c "$2" host/src 'echo text >writer/src/pod' 100:pod 8:pod

mkfifo ready
unshare --pid --fork --mount-proc --propagation unchanged sh -c 'echo >ready; exec sleep 600' &
read line <ready
export inside="nsenter --pid=/proc/$!/ns/pid_for_children --mount=/proc/$!/ns/mnt"
$inside agentdrive mount demo /tmp/container --json >mounted
python3 -c "$2" container/src 'echo text >writer/src/outside' 100:outside 8:outside
export daemon=$(python3 -c 'import json; print(json.load(open("mounted"))["pid"])')
python3 -c "$2" container/src '$inside sh -c "kill -KILL $daemon" && echo text >writer/src/later' 100:later 8:later`
	if err := try("/", "unshare", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", work, "sh", binary, awaitEvents); err != nil {
		t.Fatal(err)
	}
}
