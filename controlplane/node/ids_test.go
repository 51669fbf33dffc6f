package node

import "testing"

func TestIDsFrom(t *testing.T) {
	one, two := IDsFrom(0x70000000), IDsFrom(0x70010000)
	for _, id := range []uint32{0, 1000, 65535, 65536, 1000680000, UnmappedID - 1, 1<<32 - 65536, 1<<32 - 2} {
		host := one.ToHost(id)
		shared := id >= SandboxIDs
		if one.ToSandbox(host) != id || host < 0x70000000 || IsSharedID(host) != shared || (two.ToHost(id) == host) != shared {
			t.Errorf("%d is %d on the host, %d for another sandbox, and returns as %d", id, host, two.ToHost(id), one.ToSandbox(host))
		}
	}
	for _, id := range []uint32{UnmappedID, 1<<32 - 65537, 1<<32 - 1} {
		if got := one.ToHost(id); got != one.ToHost(nobody) {
			t.Errorf("%d, which no sandbox has, is %d on the host", id, got)
		}
	}
	for _, host := range []uint32{0, 1000, two.ToHost(0)} {
		if got := one.ToSandbox(host); got != nobody {
			t.Errorf("%d of the host is %d in the sandbox", host, got)
		}
	}
}
