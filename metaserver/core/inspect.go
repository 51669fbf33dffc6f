package core

import (
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
)

// DriveOf returns the drive of a session, or 0 if this server does not know the session.
func (s *Server) DriveOf(id meta.SessionID) meta.DriveID {
	if se := s.sessions.byID[id]; se != nil {
		return se.Drive
	}
	return 0
}

// Lease returns a session's lease on an inode, as other sessions must respect it. It is for
// tests and simulators.
func (s *Server) Lease(id meta.SessionID, ino meta.Ino) meta.LeaseKind {
	if se := s.sessions.byID[id]; se != nil {
		return se.leaseKind(ino)
	}
	return meta.LeaseNone
}

// Pins returns a session's pins by ascending inode, or nil if this server does not know the
// session. It is for tests and simulators.
func (s *Server) Pins(id meta.SessionID) []meta.Pin {
	se := s.sessions.byID[id]
	if se == nil {
		return nil
	}
	var pins []meta.Pin
	for _, ino := range slices.Sorted(maps.Keys(se.pins.counts)) {
		if n := se.pins.counts[ino]; n > 0 {
			pins = append(pins, meta.Pin{Ino: ino, Count: n})
		}
	}
	return pins
}
