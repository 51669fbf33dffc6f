//go:build linux

package kernel

import (
	"sync"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// Before an append, the kernel writes back the dirty pages at its own idea of the end of the file. If another mount has
// shortened the file, the append lands lower, where pages can still be dirty. Their stores are older than the append,
// so writebacks omit the appended bytes until those pages have been dropped.

// lowAppends are the open appends that have landed below the kernel's offset.
type lowAppends struct {
	byCall sync.Map // *Call to lowAppend
}

type lowAppend struct {
	ino   meta.Ino
	bytes span
}

// note is called with the result of a write, before the file's next writeback can begin.
func (l *lowAppends) note(call *Call, op core.WriteFile, result *meta.AttrResult) {
	if off := writeOffset(op, result); off < op.Off {
		l.byCall.Store(call, lowAppend{op.Ino, span{Off: off, End: off + uint64(len(op.Data))}})
	}
}

// within returns the appended parts of a writeback, as ranges of its data.
func (l *lowAppends) within(op core.WriteFile) (parts []span) {
	for _, value := range l.byCall.Range {
		a := value.(lowAppend)
		if off, end := max(a.bytes.Off, op.Off), min(a.bytes.End, op.Off+uint64(len(op.Data))); a.ino == op.Ino && off < end {
			parts = append(parts, span{Off: off - op.Off, End: end - op.Off})
		}
	}
	return parts
}

// finishLowAppend drops the pages of a low append before its reply. It ignores other writes.
func (c *conn) finishLowAppend(call *Call) {
	value, ok := c.lowAppends.byCall.Load(call)
	if !ok {
		return
	}
	a := value.(lowAppend)
	c.sequencer.dropAfterReply(call, a.ino, pageSpan(a.bytes.Off, a.bytes.End-a.bytes.Off))
	c.dropBeforeReply(call)
	c.lowAppends.byCall.Delete(call)
}
