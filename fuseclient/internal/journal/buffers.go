package journal

import (
	"bytes"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/blockbuf"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/errs"
)

// memory is that of a buffer in the store.
type memory struct {
	*shmstore.Memory
	number uint64
}

// Reserve returns memory whose writes the journal records without copying them, or nil.
func (j *Journal) Reserve() blockbuf.Memory {
	j.lastBuffer++
	e := entry{kind: kindBuffer, buffer: j.lastBuffer}
	if m := j.store.Reserve(kindBuffer, e.encode(nil)); m != nil {
		return memory{m, e.buffer}
	}
	return nil
}

// putWrite records a write, and takes over the reference that blockbuf.Pool.Copy has made for it.
func (j *Journal) putWrite(w core.BufferedWrite) write {
	j.lastWrite++
	e := entry{kind: kindWrite, id: j.lastWrite, write: w}
	buf, at := j.pool.Find(w.Data)
	if buf != nil {
		if m, ok := buf.Memory.(memory); ok {
			e.kind, e.write.Data = kindWriteInBuffer, nil
			e.buffer, e.at, e.length = m.number, uint32(at), uint32(len(w.Data))
		}
	}
	return write{e.id, w.Number, j.put(e), buf}
}

func release(writes []write) {
	for _, w := range writes {
		w.buf.Release()
	}
}

// dissolveBuffers gives each write of a previous daemon a record with its data, and deletes the buffers.
func (j *Journal) dissolveBuffers() error {
	var writes []stored
	buffers := map[uint64]shmstore.Ref{}
	err := j.store.Scan(func(ref shmstore.Ref, kind shmstore.Kind, data []byte) error {
		if kind != kindBuffer && kind != kindWriteInBuffer {
			return nil
		}
		e, err := decode(bytes.Clone(data))
		if err != nil {
			return err
		}
		if kind == kindBuffer {
			buffers[e.buffer] = ref
		} else {
			writes = append(writes, stored{e, ref})
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, w := range writes {
		b, ok := buffers[w.buffer]
		if !ok || uint64(w.at)+uint64(w.length) > blockbuf.Size {
			return errs.E("journal", errs.Corrupt, "a write is outside of its buffer", nil)
		}
		w.kind, w.write.Data = kindWrite, j.store.MemoryOf(b)[w.at:][:w.length]
	}
	j.update(func() {
		for _, w := range writes {
			if j.replace(w.ref, *w.entry) == (shmstore.Ref{}) {
				err = errs.E("journal", errs.IO, "no memory for the previous daemon's writes", nil)
			}
		}
		for _, b := range buffers {
			j.tx.Delete(b)
		}
	})
	return err
}
