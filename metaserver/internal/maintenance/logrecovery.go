package maintenance

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/writelog"
)

// replayBytes bounds the data of one replayed Write, which must fit a Raft entry.
const replayBytes = 192 << 10

// recoverLog seals the log of an ended session, replays it and closes it. Every step can
// be repeated.
func (m *Worker) recoverLog(ctx context.Context, log *state.WriteLog) error {
	changes, err := m.sealAndRead(ctx, log)
	if err != nil {
		return err
	}
	return m.replayAndClose(ctx, log, changes)
}

// SalvageLog is a recovery that gives up the records from the first lost one on. With
// force, a record also counts as lost if a member that may have it does not answer.
func (m *Worker) SalvageLog(ctx context.Context, log *state.WriteLog, force bool) error {
	changes, err := m.sealAndRead(ctx, log)
	if err != nil && !errs.Is(err, errs.Corrupt) && !force || ctx.Err() != nil {
		return errs.E("", errs.Refused, fmt.Sprintf("chunk servers %v may still have the write log: %v", log.Members, err), nil).
			WithHint("start them; if their disks are lost, add --force")
	}
	m.Log.Warn("giving up the rest of a write log at an operator's request", "group", m.ID, "drive", uint64(log.Drive), "err", err)
	return m.replayAndClose(ctx, log, changes)
}

func (m *Worker) replayAndClose(ctx context.Context, log *state.WriteLog, changes []writelog.Change) error {
	for _, op := range replayOps(log.Ino, writelog.Flatten(changes)) {
		if err := m.replay(ctx, log, op); err != nil {
			return err
		}
	}
	if err := m.Group.Submit(ctx, &state.ReplayWriteLog{Drive: log.Drive, Session: log.Session}); err != nil {
		return err
	}
	m.Log.Info("recovered a write log", "group", m.ID, "drive", uint64(log.Drive), "changes", len(changes))
	return nil
}

// logRecords is the union of what sealed members have. A record is nil until it has been read.
type logRecords struct {
	byPosition map[chunk.LogPosition][]byte
	bytes      int
	keepers    []chunk.ServerID // the members that still have the log
}

// sealAndRead returns the changes that have not been folded. One member is enough, but
// it asks all, in case one has a damaged record. With an error, it returns those before the failure.
func (m *Worker) sealAndRead(ctx context.Context, log *state.WriteLog) (changes []writelog.Change, _ error) {
	records := logRecords{byPosition: map[chunk.LogPosition][]byte{}}
	var unanswered error
	for _, server := range log.Members {
		if m.Map.StateOf(meta.ChunkRef(server)) == meta.ServerRemoved {
			continue
		}
		// The damage of one member must not hide that another may still have the log.
		if err := m.readMember(ctx, server, log, &records); err != nil && (unanswered == nil || !errs.Is(err, errs.Corrupt)) {
			unanswered = err
		}
	}
	end, err := log.End(slices.Collect(maps.Keys(records.byPosition)))
	for p := log.Folded + 1; p <= end; p++ {
		if records.byPosition[p] == nil {
			err = errs.E("", errs.Corrupt, fmt.Sprintf("record %v is damaged", p), nil)
			break
		}
		more, err := writelog.Decode(records.byPosition[p])
		if err != nil {
			return changes, err
		}
		changes = append(changes, more...)
	}
	if err == nil && len(records.keepers) < len(log.Members) {
		err = m.confirmEnd(ctx, log, records.keepers, end)
	}
	if err != nil {
		return changes, cmp.Or(unanswered, err)
	}
	return changes, nil
}

// confirmEnd needs a member that is sure not to have had another record. One that has crashed
// cannot tell a torn record from a damaged one, which the members that are missing may have intact.
func (m *Worker) confirmEnd(ctx context.Context, log *state.WriteLog, keepers []chunk.ServerID, end chunk.LogPosition) (err error) {
	for _, server := range keepers {
		err = m.Ask(ctx, server, func(ctx context.Context, c *chunkclient.Client) error {
			_, err := chunk.Get(ctx, c, m.Grant(chunk.RightRead), log.ID.Block(end+1), 0, 1)
			return err
		})
		if errs.Is(err, errs.NotExist) {
			return nil
		}
	}
	if err == nil {
		return errs.E("", errs.Corrupt, fmt.Sprintf("another block has the id of record %v", end+1), nil)
	}
	return errs.E("", errs.Other, fmt.Sprintf("record %v may have been lost", end+1), err)
}

func (m *Worker) readMember(ctx context.Context, server chunk.ServerID, log *state.WriteLog, records *logRecords) error {
	var held []chunk.Info
	err := m.Ask(ctx, server, func(ctx context.Context, c *chunkclient.Client) (err error) {
		if err = m.putMarker(ctx, c, log, chunk.LogSeal); err == nil {
			held, err = m.listLog(ctx, c, log, log.Folded, log.Folded.NextLog())
		}
		return err
	})
	if err != nil {
		return err
	}
	// The whole list counts before any read can fail, or the log would seem to end early.
	for _, b := range held {
		_, p := b.ID.InLog()
		if p == log.Folded {
			records.keepers = append(records.keepers, server)
		}
		if _, known := records.byPosition[p]; !known {
			records.byPosition[p] = nil
			records.bytes += int(b.Len)
		}
	}
	if records.bytes > 2*writelog.DefaultLimits.Unfolded {
		return errs.E("", errs.Corrupt, fmt.Sprintf("it has %d bytes, more than a holder may write", records.bytes), nil)
	}
	for _, b := range held {
		_, p := b.ID.InLog()
		if records.byPosition[p] != nil {
			continue
		}
		err := m.Ask(ctx, server, func(ctx context.Context, c *chunkclient.Client) (err error) {
			records.byPosition[p], err = chunk.Get(ctx, c, m.Grant(chunk.RightRead), b.ID, 0, b.Len)
			return err
		})
		if err != nil && !errs.Is(err, errs.Corrupt) && !errs.Is(err, errs.NotExist) {
			return err
		}
	}
	return nil
}

// replayOps turns disjoint changes into operations. The data goes inline, so that a recovery
// needs neither space nor a write quorum on the chunk servers. Compaction moves it to blocks.
func replayOps(ino meta.Ino, changes []writelog.Change) (ops []meta.Op) {
	var write *meta.Write
	size := 0
	for _, c := range changes {
		if c.Data == nil {
			ops = append(ops, &meta.Fallocate{Ino: ino, Off: c.Off, Len: c.Len, Punch: true, KeepSize: true})
		}
		for piece := range slices.Chunk(c.Data, meta.MaxInline) {
			if write == nil || len(write.Extents) == meta.MaxExtents || size+len(piece) > replayBytes {
				write, size = &meta.Write{Ino: ino}, 0
				ops = append(ops, write)
			}
			write.Extents = append(write.Extents, meta.Extent{Off: c.Off, Len: uint32(len(piece)), Kind: meta.ExtentInline, Inline: piece})
			size += len(piece)
			c.Off += uint64(len(piece))
		}
	}
	return ops
}

// replay commits an operation. Punching a hole may take several steps.
func (m *Worker) replay(ctx context.Context, log *state.WriteLog, op meta.Op) error {
	for {
		result, err := m.Execute(ctx, &state.ReplayWriteLog{Drive: log.Drive, Session: log.Session, Op: op})
		punch, isPunch := op.(*meta.Fallocate)
		if err != nil || !isPunch {
			return err
		}
		reached, end := result.(*meta.AttrResult).Off, punch.Off+punch.Len
		if reached >= end {
			return nil
		}
		rest := *punch
		rest.Off, rest.Len = reached, end-reached
		op = &rest
	}
}
