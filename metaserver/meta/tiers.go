package meta

import (
	"cmp"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/replication/placement"
)

// Calls for cold blocks; see docs/operations/tiers.md.
const (
	CallSetTiers = "SetTiers" // TiersCall -> Empty; leader of the group; needs ClusterV2
	CallLocate   = "Locate"   // LocateCall -> LocateReply; leader of the group
)

// Defaults of a TierPolicy.
const (
	DefaultColdAfter = time.Hour
	DefaultTierAfter = 7 * 24 * time.Hour
)

// TierPolicy says how a drive stores blocks once they are old.
type TierPolicy struct {
	Erasure   erasure.Scheme
	ColdAfter time.Duration // 0: the default
	Bucket    string        // s3://BUCKET/PREFIX
	TierAfter time.Duration // 0: the default
}

// ErasureAge is the age at which a block is erasure coded.
func (p TierPolicy) ErasureAge() time.Duration { return cmp.Or(p.ColdAfter, DefaultColdAfter) }

// BucketAge is the age at which a block moves to S3.
func (p TierPolicy) BucketAge() time.Duration {
	if !p.Erasure.Valid() {
		return cmp.Or(p.TierAfter, p.ErasureAge())
	}
	return cmp.Or(p.TierAfter, max(p.ErasureAge(), DefaultTierAfter))
}

// Form is the way a block is stored. The zero Form is plain copies.
type Form struct {
	Scheme erasure.Scheme
	Bucket string
}

// FormOf returns the form of a block, whose layout is nil unless it is cold.
func FormOf(l *chunk.Layout) Form {
	if l == nil {
		return Form{}
	}
	return Form{l.Scheme, l.Bucket}
}

// Target returns the form that a block should have. A block never goes back to a
// warmer form because of its age alone.
func (p TierPolicy) Target(current Form, age time.Duration) Form {
	switch {
	case p.Bucket != "" && (current.Bucket != "" || age >= p.BucketAge()):
		return Form{Bucket: p.Bucket}
	case p.Erasure.Valid() && (current != Form{} || age >= p.ErasureAge()):
		return Form{Scheme: p.Erasure}
	}
	return Form{}
}

// TiersCall changes a drive's TierPolicy; absent fields stay as they are.
type TiersCall struct {
	Group     uint32
	Drive     DriveID
	Erasure   *erasure.Scheme `json:",omitempty"`
	ColdAfter *time.Duration  `json:",omitempty"`
	Bucket    *string         `json:",omitempty"`
	TierAfter *time.Duration  `json:",omitempty"`
}

// TierUse is a drive's policy, and the leader's last count of its block bytes.
type TierUse struct {
	Policy TierPolicy
	// Counted: the fields below were counted under this policy.
	Counted bool

	Replicated, Erasure, S3 uint64
	Pending                 uint64   // not yet in the form that the policy asks for
	Buckets                 []string `json:",omitempty"` // that hold blocks
	Blocked                 string   `json:",omitempty"` // why some blocks stay pending
}

// LocateCall asks for the layout of a block.
type LocateCall struct {
	Group uint32
	Block chunk.BlockID
	// Decrypts says that the caller knows chunk.Encryption. Others would take such an object for damaged.
	Decrypts bool `json:",omitempty"`
	// ReadsSources says that the caller knows chunk.Source.
	ReadsSources bool `json:",omitempty"`
	// KnowsServices says that the caller knows chunk.Service. Others would read from the service of their environment.
	KnowsServices bool `json:",omitempty"`
}

// LocateReply answers LocateCall.
type LocateReply struct {
	Cold *chunk.ColdBlock // nil if the block is unknown or has plain copies
}

// ColdMarker, which is no server's ID, is in BlockRef.Missing of a cold block. Its
// members then only relay reads. Clients of the first release ignore it.
const ColdMarker chunk.ServerID = 0

// Cold reports whether the block is erasure coded or in S3.
func (x *BlockRef) Cold() bool { return slices.Contains(x.Missing, ColdMarker) }

// ShardServers returns the servers for the shards of a placement group in the newest
// epoch. They are too few if the cluster cannot carry the scheme.
func (m *MapReply) ShardServers(pg uint32, scheme erasure.Scheme) []chunk.ServerID {
	if len(m.Placements) == 0 {
		return nil
	}
	var servers []placement.Server
	for _, s := range m.Placements[len(m.Placements)-1].Servers {
		servers = append(servers, placement.Server{ID: s.ID, Host: s.Host, Rack: s.Rack, Zone: s.Zone})
	}
	return placement.Shards(pg, servers, scheme.Shards(), int(scheme.Parity))
}

// ColdBlock adds the addresses of its servers to a layout.
func (m *MapReply) ColdBlock(group uint32, id chunk.BlockID, length uint32, l chunk.Layout) chunk.ColdBlock {
	b := chunk.ColdBlock{ID: id, Group: group, Len: length, Layout: l, Addrs: make([]string, len(l.Servers))}
	for _, s := range m.ChunkServers {
		if i := l.ShardOn(s.ID); i >= 0 {
			b.Addrs[i] = s.Address
		}
	}
	return b
}
