package meta

import "slices"

const (
	// MaxGroups is the largest number of drive groups.
	MaxGroups = 64
	// DefaultGroupSize is the default of GroupLayout.GroupSize.
	DefaultGroupSize = 1 << 30
	// MinGroupSize is the smallest GroupLayout.GroupSize.
	MinGroupSize = 16 << 20
)

// GroupLayout says which metadata servers hold each drive group. Group 0 is on all of
// them. So is every group of a cluster that has no layout. It needs ClusterV3.
type GroupLayout struct {
	Revision  uint64 // grows with each change
	Replicas  uint32 // of each group, if there are that many servers
	GroupSize uint64 // the bytes of metadata at which a group is full
	MinGroups uint32 `json:",omitempty"`
	// Groups[0] is group 1. Those beyond MapReply.Groups are being added.
	Groups []GroupPlacement
	// BalancedFor lists the servers over which replicas and leaders have been spread. It
	// is empty while they are moving.
	BalancedFor []uint32 `json:",omitempty"`
}

// GroupPlacement lists the servers of a drive group in ascending order.
type GroupPlacement struct {
	Servers []uint32
	// Target replaces Servers once the group's leader reports these as its members.
	Target []uint32 `json:",omitempty"`
	// Recovery is the random id of the last accepted recovery from a single replica, or 0.
	Recovery uint64 `json:",omitempty"`
}

// Of returns the placement of a drive group, which is empty if l is nil or lacks the group.
func (l *GroupLayout) Of(group uint32) GroupPlacement {
	if l == nil || group == 0 || int(group) > len(l.Groups) {
		return GroupPlacement{}
	}
	return l.Groups[group-1]
}

// Moving reports whether the members of the group are being changed.
func (p GroupPlacement) Moving() bool { return len(p.Target) > 0 }

// Wanted returns the servers that the group has when it is no longer moving.
func (p GroupPlacement) Wanted() []uint32 {
	if p.Moving() {
		return p.Target
	}
	return p.Servers
}

// MetaServerIDs returns the ids of the metadata servers in ascending order.
func (m *MapReply) MetaServerIDs() (ids []uint32) {
	for _, s := range m.MetaServers {
		ids = append(ids, uint32(s.ID))
	}
	slices.Sort(ids)
	return ids
}

// DriveGroups returns the ids of the drive groups in use.
func (m *MapReply) DriveGroups() (ids []uint32) {
	for id := range uint32(m.Groups) {
		ids = append(ids, id+1)
	}
	return ids
}
