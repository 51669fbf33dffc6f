package sim

import (
	"math"
	"slices"

	client_core "agentdrive/fuseclient/core"
)

// writeMemory overwrites written data as early as the core allows: that of a request at its answer,
// and that of the buffer when the journal drops it. A later use shows as wrong content.
type writeMemory struct {
	lent    map[client_core.ReqID][]byte
	writes  []heldWrite
	durable uint64
}

type heldWrite struct {
	client_core.BufferedWrite
	until uint64 // the log record that it waits for
}

const unplaced = math.MaxUint64

func poison(data []byte) {
	for i := range data {
		data[i] = 0xdb
	}
}

// lend makes a write borrowed.
func (m *writeMemory) lend(ev client_core.Event) client_core.Event {
	r, _ := ev.(client_core.Request)
	w, ok := r.Op.(client_core.WriteFile)
	if !ok {
		return ev
	}
	w.Data, w.Borrowed = slices.Clone(w.Data), true
	m.lent[r.ID], r.Op = w.Data, w
	return r
}

// follow takes the effects of a step, and returns those of a core without a journal.
func (m *writeMemory) follow(effects []client_core.Effect) (rest []client_core.Effect) {
	var freed [][]byte
	for _, ef := range effects {
		switch e := ef.(type) {
		case client_core.Buffered:
			if !e.Write.Aside {
				m.writes = append(m.writes, heldWrite{e.Write, unplaced})
			}
			continue
		case client_core.Placed:
			m.place(e)
			freed = m.free(freed)
			continue
		case client_core.LocksHeld, client_core.NamesCached, client_core.Failures:
			continue
		case client_core.LogGone:
			m.durable = e.Seq
			freed = m.free(freed)
			if e.Seq == math.MaxUint64 {
				m.durable = 0
			}
		case client_core.Recorded:
			ef = e.Logged
		case client_core.PutBlock:
			e.Data = slices.Clone(e.Data) // the adapter holds it
			ef = e
		case client_core.Answer:
			freed = append(freed, m.lent[e.ID])
			delete(m.lent, e.ID)
		}
		rest = append(rest, ef)
	}
	for _, data := range freed {
		poison(data)
	}
	return rest
}

func (m *writeMemory) place(p client_core.Placed) {
	for i, w := range m.writes {
		if !p.Aside && w.Ino == p.Ino && w.Number <= p.Through && w.until == unplaced {
			m.writes[i].until = p.Seq
		}
	}
}

// free moves the data of the durable writes to list.
func (m *writeMemory) free(list [][]byte) [][]byte {
	m.writes = slices.DeleteFunc(m.writes, func(w heldWrite) bool {
		if w.until <= m.durable {
			list = append(list, w.Data)
		}
		return w.until <= m.durable
	})
	return list
}
