package e2e

import (
	"testing"

	"agentdrive/bench/cluster"
)

// asNobody runs its second argument as that user, with the binary that the first names, and passes it the third.
// All that it makes, starts and mounts is in namespaces of its own, a FUSE device that is open
// to him included, and ends with them.
const asNobody = `set -e
exec 3<"$1"
mount -t tmpfs -o mode=1777 none /tmp
cd /tmp
cat <&3 >agentdrive
chmod 755 agentdrive
mknod -m 666 fuse c 10 229
mount --bind fuse /dev/fuse
setpriv --reuid 65534 --regid 65534 --clear-groups env -i PATH="/tmp:$PATH" HOME=/tmp sh -ec "$2" sh "$3"`

// awaitEvents watches a directory, runs a command, and waits for inotify events, each given as MASK:NAME.
const awaitEvents = `import ctypes, os, signal, struct, sys
libc, wanted = ctypes.CDLL(None), set(sys.argv[3:])
fd = libc.inotify_init()
assert libc.inotify_add_watch(fd, sys.argv[1].encode(), 0xfff) > 0 and os.system(sys.argv[2]) == 0
signal.alarm(60)
with open(fd, "rb") as events:
    while wanted:
        _, mask, _, length = struct.unpack("iIII", events.read(16))
        wanted.discard("%x:%s" % (mask, events.read(length).rstrip(b"\0").decode()))
        print("waiting for", wanted, flush=True)`

// TestWithoutRoot: a user's new drive is his to write to, his two mounts agree, and each raises events for the other.
func TestWithoutRoot(t *testing.T) {
	cluster.Need(t, "unshare", "setpriv", "fusermount3", "python3")
	const work = `set -x
agentdrive up --detach --no-controlplane
agentdrive drive create demo
agentdrive mount demo a
agentdrive mount demo b
echo 0123456789 >a/f
test "$(stat -c %u:%s b/f)" = 65534:11
{ truncate -s 3 a/f; chmod +x a/f; test -x b/f; test "$(cat)" = 012; } <b/f
mkdir a/src; touch a/src/old; ln -s old a/src/link
python3 -c "$1" b/src 'echo text >a/src/new; mv a/src/new a/src/page; chmod 600 a/src/page; rm a/src/old; touch -h a/src/link' \
	100:new 8:new 40:new 80:page 4:page 200:old 4:link
agentdrive mount demo c --read-only 2>&1 | grep "no inotify events"

: Linux lets the daemon repeat no creation, rename or removal in a directory to which it cannot write.
mkdir a/locked; touch a/locked/gone; sync a/locked/gone; chmod 555 a/locked
agentdrive drive fork demo fork
agentdrive mount fork f
chmod 755 f/locked; mkdir f/locked/new; rm f/locked/gone; chmod 555 f/locked
: A warning may come only with the next search for watches, so the watch stays until then.
python3 -c "$1" b/locked 'agentdrive drive merge fork && until agentdrive status | grep "b/locked.*mount as root"; do sleep 0.2; done' \
	40000004:new 4:gone
test "$(grep -r 'WARN.*b/locked.*mount as root' /tmp --include 'mount-*.log' --exclude-dir '[abcf]' | wc -l)" = 1
chmod 444 a/src/page
python3 -c "$1" b/src/page 'touch a/src/page; until agentdrive status | grep "b/src/page.* itself gets no"; do sleep 0.2; done'
agentdrive status | grep "no inotify events in .*/c"
agentdrive down`
	if err := try("/", "unshare", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-c", asNobody, "sh", binary, work, awaitEvents); err != nil {
		t.Fatal(err)
	}
}
