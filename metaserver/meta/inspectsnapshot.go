package meta

// CallInspectSnapshot is InspectSnapshotCall -> InspectSnapshotReply, at the leader of the group. Servers before release 0.7 lack it.
const CallInspectSnapshot = "InspectSnapshot"

// InspectSnapshotCall names a snapshot.
type InspectSnapshotCall struct {
	Group uint32
	Drive DriveID
	Name  string
	// Xattrs asks for InspectSnapshotReply.HasXattrs, which may read every inode.
	Xattrs bool `json:",omitempty"`
}

// InspectSnapshotReply has what the overlays on a snapshot need to know.
type InspectSnapshotReply struct {
	// Same are the other snapshots between which and this one the drive has not changed, oldest first.
	Same      []string `json:",omitempty"`
	HasXattrs bool     `json:",omitempty"` // some file has an extended attribute or an ACL
}
