package roles

import (
	"context"
	"time"

	"agentdrive/chunkserver/engine"
	"agentdrive/metaserver/meta"
)

// compressor is the part of engine.Store that a compressionSchedule uses.
type compressor interface {
	LogEnd() engine.LogPosition
	CompressUpTo(end engine.LogPosition, excluded map[uint64]bool)
}

// compressionSchedule tells a store which of its blocks are old enough to compress. Records have no
// times, so it notes how far the store's log had come at each look at the cluster map.
type compressionSchedule struct {
	store  compressor
	hidden func(context.Context) ([]meta.DriveID, error)

	last  engine.LogPosition // of the newest mark, even if that has been passed on
	marks []logMark          // oldest first
}

type logMark struct {
	at  time.Time
	end engine.LogPosition
}

// advance takes the result of meta.MapReply.Compression. After an error, the next call catches up.
func (c *compressionSchedule) advance(ctx context.Context, age time.Duration, now time.Time) error {
	if age == 0 {
		c.last, c.marks = engine.LogPosition{}, nil
		c.store.CompressUpTo(engine.LogPosition{}, nil)
		return nil
	}
	if end := c.store.LogEnd(); end != c.last {
		c.last, c.marks = end, append(c.marks, logMark{now, end})
	}
	due := 0
	for due < len(c.marks) && now.Sub(c.marks[due].at) >= age {
		due++
	}
	if due == 0 {
		return nil
	}
	ids, err := c.hidden(ctx) // after the mark, so that it has every volume that wrote before it
	if err != nil {
		return err
	}
	excluded := make(map[uint64]bool, len(ids))
	for _, id := range ids {
		excluded[uint64(id)] = true
	}
	c.store.CompressUpTo(c.marks[due-1].end, excluded)
	c.marks = c.marks[due:]
	return nil
}

func (m *chunkMember) hiddenDrives(ctx context.Context) ([]meta.DriveID, error) {
	var reply meta.HiddenDrivesReply
	err := m.mc.Leader(ctx, 0, meta.CallHiddenDrives, &meta.Empty{}, &reply)
	return reply.IDs, err
}
