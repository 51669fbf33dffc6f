package core

import (
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const (
	// maxItems bounds the items of a Raft entry. Session ids encode an item's position,
	// and rely on at most 4,096.
	maxItems = 1024
	// maxItemSize bounds the estimated size of one item, with a margin for the error of
	// the estimate.
	maxItemSize = meta.MaxEntry * 3 / 4
	// commandCost is added to the size of a command, which may write much more than it carries.
	commandCost = 1 << 10
)

// proposal is an item for the Raft log, with the context that is needed once it is applied.
type proposal struct {
	item     state.Item
	submit   Token          // set if the adapter submitted the item
	mutation *mutation      // set if the item holds latches
	credit   *creditRequest // set for the entries that answer a Credit frame

	opener      *stream // set for an OpenSession
	createTries int     // how often that may still try to create its missing subtree
}

// releaseLatches is called when the item has been applied, or its outcome is unknown.
func (p *proposal) releaseLatches() {
	if p.mutation != nil {
		p.mutation.release(true)
	}
}

// proposer batches items into Raft entries, and limits the entries in flight.
type proposer struct {
	*env
	queue    []proposal           // not proposed yet
	inFlight map[Token][]proposal // proposed, not applied yet
	delayed  []proposal           // submitted, and waiting for recalls
	held     bool                 // see HoldProposals
}

func (p *proposer) add(item proposal) { p.queue = append(p.queue, item) }

func (p *proposer) addInternal(op state.Internal) { p.add(proposal{item: state.Item{Internal: op}}) }

// delay returns the function that queues a submitted operation. If the term ends before it
// is called, the submitter is told.
func (p *proposer) delay(token Token, op state.Internal) (propose func()) {
	item := proposal{item: state.Item{Internal: op}, submit: token}
	p.delayed = append(p.delayed, item)
	return func() {
		p.withdraw(token)
		p.add(item)
	}
}

// withdraw forgets a delayed operation.
func (p *proposer) withdraw(token Token) {
	p.delayed = slices.DeleteFunc(p.delayed, func(x proposal) bool { return x.submit == token })
}

// flush proposes the queued items in as few entries as possible. It calls prepare for each
// item, in log order, just before the item is proposed.
func (p *proposer) flush(term uint64, prepare func(*proposal)) {
	for !p.held && len(p.queue) > 0 && len(p.inFlight) < p.cfg.MaxInFlight {
		batch := p.takeBatch()
		entry := &state.Entry{Term: term, Items: make([]state.Item, len(batch))}
		for i := range batch {
			prepare(&batch[i])
			entry.Items[i] = batch[i].item
			batch[i].item.Acked = nil
		}
		token := p.tokens.next()
		p.inFlight[token] = batch
		p.emit(Propose{token, entry})
	}
}

// takeBatch removes as many items from the queue as fit into one entry.
func (p *proposer) takeBatch() []proposal {
	n, size := 0, 0
	for n < len(p.queue) && n < maxItems {
		size += itemSize(&p.queue[n].item)
		if n > 0 && size > meta.MaxEntry {
			break
		}
		n++
	}
	batch := slices.Clone(p.queue[:n])
	p.queue = p.queue[n:]
	if len(p.queue) == 0 {
		p.queue = nil
	}
	return batch
}

// finish returns the items of the entry that ev answers, or none if the entry is from an
// earlier term. Unless it returns an error, ev has an outcome for each.
func (p *proposer) finish(ev Applied) ([]proposal, error) {
	batch := p.inFlight[ev.Token]
	delete(p.inFlight, ev.Token)
	if ev.Err == nil && len(ev.Outcomes) != len(batch) {
		return batch, errs.E("group.apply", errs.Corrupt, "the entry could not be read back", nil)
	}
	return batch, ev.Err
}

// hasClientItems reports whether an operation or a log of a session has not been applied yet.
func (p *proposer) hasClientItems() bool {
	fromClient := func(x proposal) bool { return x.item.Internal == nil }
	for _, batch := range p.inFlight { // the order does not matter
		if slices.ContainsFunc(batch, fromClient) {
			return true
		}
	}
	return slices.ContainsFunc(p.queue, fromClient)
}

// unfinished returns the items in flight, the queued and the delayed ones, in log order.
func (p *proposer) unfinished() []proposal {
	var all []proposal
	for _, token := range slices.Sorted(maps.Keys(p.inFlight)) {
		all = append(all, p.inFlight[token]...)
	}
	return slices.Concat(all, p.queue, p.delayed)
}

// itemSize estimates the encoded size of an item. It may be too low by a few fixed-size
// fields at most.
func itemSize(it *state.Item) int {
	n := 64 + 10*len(it.Acked)
	if it.Op != nil {
		n += opSize(it.Op)
	}
	for i := range it.Records {
		n += 10 + opSize(it.Records[i].Op)
	}
	if it.Check != nil {
		n += 10 * len(it.Check.Named)
	}
	if it.Internal != nil {
		n += commandCost + len(wire.Marshal(nil, meta.FrameVersion, it.Internal))
	}
	return n
}

// opSize has cheap estimates for the common operations, and encodes any other.
func opSize(op meta.Op) int {
	switch op := op.(type) {
	case *meta.Write:
		n := 64 + 80*len(op.Blocks)
		for i := range op.Extents {
			n += 48 + len(op.Extents[i].Inline)
		}
		return n
	case *meta.Clone: // counts as the Write that it stands for, to bound the entry's transaction
		return meta.MaxCloneInline + 128*meta.MaxExtents
	case *meta.Make:
		return 64 + len(op.Name) + len(op.Target)
	case *meta.SetAttr:
		return 128
	case *meta.SetXattr:
		return 64 + len(op.Name) + len(op.Value)
	case *meta.Rename:
		return 64 + len(op.OldName) + len(op.NewName)
	case *meta.Link:
		return 64 + len(op.Name)
	case *meta.Unlink:
		return 64 + len(op.Name)
	case *meta.Rmdir:
		return 64 + len(op.Name)
	case *meta.RemoveXattr:
		return 64 + len(op.Name)
	case *meta.LateAck:
		return 16 + 24*len(op.Copies)
	}
	return max(128, len(wire.Marshal(nil, meta.MaxFrameVersion, op)))
}

func itemTooLarge() error {
	return protocolError("an operation is larger than an entry of the log can carry")
}
