package e2e

import "testing"

// asNobody runs its second argument as that user, with the binary that the first names. All
// that it makes, starts and mounts is in namespaces of its own, a FUSE device that is open
// to him included, and ends with them.
const asNobody = `set -e
exec 3<"$1"
mount -t tmpfs -o mode=1777 none /tmp
cd /tmp
cat <&3 >agentdrive
chmod 755 agentdrive
mknod -m 666 fuse c 10 229
mount --bind fuse /dev/fuse
setpriv --reuid 65534 --regid 65534 --clear-groups env -i PATH="/tmp:$PATH" HOME=/tmp sh -ec "$2"`

// TestWithoutRoot: a user's new drive is his to write to, and his two mounts agree.
func TestWithoutRoot(t *testing.T) {
	fit(t, "unshare", "setpriv", "fusermount3")
	const work = `set -x
agentdrive up --detach --no-controlplane
agentdrive drive create demo
agentdrive mount demo a
agentdrive mount demo b
echo 0123456789 >a/f
test "$(stat -c %u:%s b/f)" = 65534:11
{ truncate -s 3 a/f; chmod +x a/f; test -x b/f; test "$(cat)" = 012; } <b/f
agentdrive down`
	if err := try("/", "unshare", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-c", asNobody, "sh", binary, work); err != nil {
		t.Fatal(err)
	}
}
