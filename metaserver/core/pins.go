package core

import "agentdrive/metaserver/meta"

// sessionPins are the inodes that a session's kernel may still refer to. A pinned inode is
// not deleted when it loses its last name (rule S6).
type sessionPins struct {
	// counts is how often each inode was returned by name, minus the client's Unpin counts.
	counts map[meta.Ino]uint32

	// An unacknowledged recorded reply pins the inode that it returns, whether or not it has
	// been sent, because the client may still ask for it.
	replies     map[meta.OpID]meta.Ino
	replyCounts map[meta.Ino]int // how often each inode is in replies
}

func newSessionPins() sessionPins {
	return sessionPins{counts: map[meta.Ino]uint32{}, replies: map[meta.OpID]meta.Ino{}, replyCounts: map[meta.Ino]int{}}
}

func (p *sessionPins) has(ino meta.Ino) bool { return p.counts[ino] > 0 || p.replyCounts[ino] > 0 }

// remove subtracts from an inode's count, and reports whether the inode is unpinned now.
func (p *sessionPins) remove(pin meta.Pin) bool {
	if n := p.counts[pin.Ino]; n > pin.Count {
		p.counts[pin.Ino] = n - pin.Count
		return false
	}
	delete(p.counts, pin.Ino)
	return !p.has(pin.Ino)
}

func (p *sessionPins) addReply(id meta.OpID, ino meta.Ino) {
	if _, known := p.replies[id]; !known {
		p.replies[id] = ino
		p.replyCounts[ino]++
	}
}

// removeReply drops the pin of a reply, if it has one, and reports whether that was the last
// pin of its inode.
func (p *sessionPins) removeReply(id meta.OpID) (ino meta.Ino, last bool) {
	ino, ok := p.replies[id]
	if !ok {
		return 0, false
	}
	delete(p.replies, id)
	p.replyCounts[ino]--
	if p.replyCounts[ino] == 0 {
		delete(p.replyCounts, ino)
	}
	return ino, !p.has(ino)
}
