package writelog

import "agentdrive/chunkserver/chunk"

// Descriptor is what the metadata servers know of a session's log.
type Descriptor struct {
	// Folded is the last record whose changes are all in the file. It stays on the members,
	// where it shows that they have not lost the log. Earlier records are garbage.
	Folded chunk.LogPosition
	// Members store every record. A closed log has none.
	Members []chunk.ServerID
}

// IsOpen reports whether the log may have flushed changes that the file lacks.
func (d Descriptor) IsOpen() bool { return len(d.Members) > 0 }

// Advance applies an update by the writer. The start of a later log ends the current
// one, and opens that log if it has members. A repeated or delayed update changes nothing.
func (d *Descriptor) Advance(to Descriptor) {
	switch {
	case to.Folded <= d.Folded:
	case to.Folded.Record() == 0:
		*d = to
	case to.Folded < d.Folded.NextLog():
		d.Folded = to.Folded
	}
}
