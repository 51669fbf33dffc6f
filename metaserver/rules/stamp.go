package rules

import "agentdrive/metaserver/meta"

// maxSkew is how far, in nanoseconds, a ctime may be ahead of the clock and still
// be kept in order. One further ahead is wrong, and the next change resets it.
const maxSkew = 60e9

// Stamp is the time of a change and the cluster version whose rules apply to it.
// Its methods update the attributes that the change affects.
type Stamp struct {
	Now     int64 // Unix nanoseconds
	Version meta.ClusterVersion
}

// NextCtime returns the ctime that follows old.
func (s Stamp) NextCtime(old int64) int64 {
	if s.Version >= meta.GatePresentTimes && old > s.Now && uint64(old-s.Now) > maxSkew {
		return s.Now
	}
	return Later(old, s.Now)
}

// nextMtime returns the mtime after a change of content. Call it before Touch.
// From ClusterV2 on it ignores the old mtime, which users can set to anything.
func (s Stamp) nextMtime(a *meta.Attr) int64 {
	if s.Version >= meta.GatePresentTimes {
		return s.NextCtime(a.Ctime)
	}
	return Later(a.Mtime, s.Now)
}

// Touch marks a change of attributes.
func (s Stamp) Touch(a *meta.Attr) { a.Ctime = s.NextCtime(a.Ctime) }

// Modify marks a change of content, or of a directory's entries.
func (s Stamp) Modify(a *meta.Attr) {
	a.Mtime = s.nextMtime(a)
	a.DataVersion++
	s.Touch(a)
}
