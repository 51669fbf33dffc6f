package meta

import "agentdrive/internal/wire"

// Frame versions select the layout of this package's types. From GateNamedFields on, they have the numbers
// of the cluster versions. So one gate says both which messages have a field and which servers execute it.
const (
	// FrameVersion is the oldest frame version. Every release reads it, and those up to 0.6 read no other.
	FrameVersion = 3
	// MaxFrameVersion is the newest that this program reads.
	MaxFrameVersion = uint8(MaxClusterVersion)
)

// HeaderFrameVersion is the gRPC header in which a client offers its MaxFrameVersion. It is the part of the
// greeting that servers up to release 0.6 ignore; they would refuse a longer Greeting.
const HeaderFrameVersion = "agentdrive-frame-version"

// FrameVersionAt returns the newest frame version that this program shares with a peer that supports v.
func FrameVersionAt(v ClusterVersion) uint8 {
	if v < GateNamedFields {
		return FrameVersion
	}
	return uint8(min(v, MaxClusterVersion))
}

// FrameVersionOf returns the oldest frame version that has all fields which an operation uses. A record
// that stores the operation needs that version, and should have no later one, so that more programs read it.
func FrameVersionOf(op Op) uint8 {
	if x, ok := op.(describedOp); ok {
		return FrameVersionAt(x.minVersion())
	}
	return FrameVersion
}

// FrameVersionOfRecords is FrameVersionOf for the operations of a log.
func FrameVersionOfRecords(records []LogRecord) uint8 {
	version := uint8(FrameVersion)
	for i := range records {
		version = max(version, FrameVersionOf(records[i].Op))
	}
	return version
}

func oldestVersionOf(f Frame) uint8 {
	switch f := f.(type) {
	case *OpFrame:
		return FrameVersionOf(f.Op)
	case *Log:
		return FrameVersionOfRecords(f.Records)
	}
	return FrameVersion
}

// has reports whether the record that is being coded has the fields of a gate.
func has(c *wire.Coder, gate ClusterVersion) bool { return ClusterVersion(c.Version()) >= gate }

// checkOpFits keeps a record from dropping a field that the servers must execute.
func checkOpFits(c *wire.Coder, op Op) {
	if need := FrameVersionOf(op); need > max(c.Version(), FrameVersion) {
		c.Fail("%T needs version %d", op, need)
	}
}
