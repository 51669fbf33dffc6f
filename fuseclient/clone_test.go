package fuseclient_test

import (
	"syscall"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// EOPNOTSUPP makes the kernel copy the bytes.
func TestCloneOnOlderServers(t *testing.T) {
	c := newClusterAt(t, 1, 1, meta.ClusterV2)
	c.createDrive("demo", 0)
	a := c.open("a", "demo", "/")
	ino := writeNew(t, a, "f", "text")
	if _, err := a.Exec(&meta.Clone{Ino: ino, Off: 4, Len: 4, Source: ino}); errs.Errno(err) != syscall.EOPNOTSUPP {
		t.Error(err)
	}
}
