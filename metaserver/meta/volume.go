package meta

// CallHeldVolume (HeldVolumeCall -> RecordsReply; leader of group 0) is all that the
// holder of a volume may do without the cluster key. It needs ClusterV3. The reply has
// the volume's record, except after a release. errs.Stale: the token is not the holder's.
const CallHeldVolume = "HeldVolume"

// HeldVolumeCall reads a volume's record, after at most one of three actions.
type HeldVolumeCall struct {
	Key   string // of the record
	Token string // the holder's token for the volume's drive

	// WaitAfter waits a while for the record to change after that revision.
	WaitAfter uint64 `json:",omitempty"`
	// Report changes the record.
	Report *VolumeReport `json:",omitempty"`
	// Release revokes the token, and then removes the holder from the record.
	Release bool `json:",omitempty"`
}

// VolumeReport has the fields of a volume's record that its holder may set.
// Those that are nil stay.
type VolumeReport struct {
	FilesystemSize *uint64 `json:",omitempty"`
	Size           *uint64 `json:",omitempty"`
	ResizeError    *string `json:",omitempty"`
	Health         *string `json:",omitempty"`
	FreezeReply    *string `json:",omitempty"`
	Failure        *string `json:",omitempty"`
}
