package node

// SandboxIDs is how many user and group IDs, from 0, a sandbox shares with no other.
const SandboxIDs = 1 << 16

// UnmappedID is the lowest ID that a sandbox does not have.
const UnmappedID = 1 << 31

// IDMap translates the user and group IDs of a sandbox to those of its host.
type IDMap []IDRange

// IDRange is a line of a user namespace's uid_map.
type IDRange struct{ ContainerID, HostID, Size uint32 }

// IDsFrom returns the IDs of the sandbox whose root is firstID on the host.
//
// A host has too few IDs to give every sandbox all of them. So the large ones, which come from company
// directories, archives and subordinate ranges, are the upper half of the host's IDs for all sandboxes.
// The highest IDs, such as 4294967294 for nobody on macOS, take what is left of that half.
func IDsFrom(firstID uint32) IDMap {
	const highest = 1<<32 - SandboxIDs
	return IDMap{
		{ContainerID: 0, HostID: firstID, Size: SandboxIDs},
		{ContainerID: SandboxIDs, HostID: UnmappedID, Size: UnmappedID - SandboxIDs},
		{ContainerID: highest, HostID: highest, Size: SandboxIDs - 1},
	}
}

// IsSharedID reports whether an ID of the host can belong to any sandbox.
func IsSharedID(hostID uint32) bool { return hostID >= UnmappedID }

// nobody stands for an ID without a translation, as it does in the kernel.
const nobody = 65534

// ToHost translates an ID of the sandbox.
func (m IDMap) ToHost(id uint32) uint32 {
	for _, r := range m {
		if offset := id - r.ContainerID; offset < r.Size {
			return r.HostID + offset
		}
	}
	return m[0].HostID + nobody
}

// ToSandbox translates an ID of the host.
func (m IDMap) ToSandbox(hostID uint32) uint32 {
	for _, r := range m {
		if offset := hostID - r.HostID; offset < r.Size {
			return r.ContainerID + offset
		}
	}
	return nobody
}
