package meta

import "agentdrive/chunkserver/chunk"

// Calls about the write log of a volume or mount. They go to the leader of its drive's group, and
// need ClusterV3.
const (
	// CallWriteLog (WriteLogCall -> WriteLogReply) needs no key, and may be repeated.
	// errs.Expired: the session has ended.
	CallWriteLog = "WriteLog"
	// CallDiscardWriteLog (GroupDriveCall -> Empty) gives up a log that cannot be recovered.
	// While one of its members does not answer, that needs Force.
	CallDiscardWriteLog = "DiscardWriteLog"
)

// WriteLogCall is an update by the session that writes the log.
type WriteLogCall struct {
	Group   uint32
	Session Resume
	// Folded says that the file has all changes up to this record. The start of a later
	// log closes the current one.
	Folded chunk.LogPosition `json:",omitempty"`
	// Open is the file for which to open the log that starts at Folded.
	Open Ino `json:",omitempty"`
	// OpenForMount opens that log for the records of a mount instead. It needs ClusterV4.
	OpenForMount bool `json:",omitempty"`
	// Abandon ends the session instead, so that the leader recovers the log.
	Abandon bool `json:",omitempty"`
}

// Opens reports whether the call asks for a new log.
func (c *WriteLogCall) Opens() bool { return c.Open != 0 || c.OpenForMount }

// WriteLogReply describes the session's log.
type WriteLogReply struct {
	ID      chunk.LogID
	Folded  chunk.LogPosition `json:",omitempty"`
	Members []chunk.ServerID  `json:",omitempty"` // none if it is closed
	// Close says why the log was not opened, or should be closed.
	Close string `json:",omitempty"`
}

// WriteLogInfo describes an open log.
type WriteLogInfo struct {
	Drive   string
	Session SessionID `json:",omitempty"`
	Members []chunk.ServerID
	Mount   bool   `json:",omitempty"` // it is that of a mount, not of a volume
	Ended   bool   `json:",omitempty"` // its session has ended, so it has to be recovered
	Failure string `json:",omitempty"` // of the last attempt to recover it
}

// WriteLogRemedy is the advice for a log whose recovery fails.
const WriteLogRemedy = "start those chunk servers on their original disks, with free space; if the log is lost or damaged, " +
	"`agentdrive volume discard-log` gives up the volume's last flushed writes"

// MountLogRemedy is WriteLogRemedy for the log of a mount.
const MountLogRemedy = "start those chunk servers on their original disks; if these are lost, start them on empty ones, " +
	"which gives up the mount's last synced changes"
