package meta

// CallListed is ListedCall -> ListedReply, for the leader of the group. See chunk.Provisional.
const CallListed = "Listed"

// ListedCall asks whether a copy or shard is one of a published block that the leader counts on.
type ListedCall struct {
	Group uint32
	Drive DriveID // that stored it; errs.Moved names the group to ask instead
	Copy  BlockCopy
}

// ListedReply answers ListedCall.
type ListedReply struct{ Listed bool }
