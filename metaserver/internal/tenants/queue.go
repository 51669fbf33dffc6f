package tenants

import "agentdrive/metaserver/meta"

const (
	// bytesPerOp is the data that takes about as much work as an operation.
	bytesPerOp = 32 << 10
	// Bounds of a log frame that is made of several.
	maxFrameRecords = 512
	maxFrameBytes   = 64 << 10
	// frameOverhead stands for the memory of a decoded frame.
	frameOverhead = 256
)

// cost is the work that a frame asks for.
type cost struct {
	ops, written uint64
	readsData    bool // the reply may have inline data
}

// weight is the cost in operations.
func (c cost) weight() uint64 { return c.ops + c.written/bytesPerOp }

func (c *cost) add(op meta.Op) {
	c.ops++
	switch op := op.(type) {
	case *meta.Write:
		for i := range op.Extents {
			if e := &op.Extents[i]; e.Kind == meta.ExtentInline || e.Kind == meta.ExtentBlock {
				c.written += uint64(e.Len)
			}
		}
	case *meta.ReadMap, *meta.LookupFile:
		c.readsData = true
	case *meta.ListDir:
		c.readsData = op.Maps
	case *meta.ListTree:
		c.readsData = op.Maps
	}
}

func costOf(f meta.Frame) (c cost) {
	switch f := f.(type) {
	case *meta.OpFrame:
		c.add(f.Op)
	case *meta.Log:
		for i := range f.Records {
			c.add(f.Records[i].Op)
		}
	}
	return c
}

func inlineBytes(result meta.Result) (n uint64) {
	switch r := result.(type) {
	case *meta.MapResult:
		for i := range r.Extents {
			n += uint64(len(r.Extents[i].Inline))
		}
	case *meta.ListResult:
		for i := range r.Maps {
			n += inlineBytes(&r.Maps[i])
		}
	case *meta.TreeResult:
		for i := range r.Pages {
			n += inlineBytes(&r.Pages[i].ListResult)
		}
	}
	return n
}

// queue holds the delayed frames of a stream.
type queue struct {
	frames  []heldFrame
	size    int
	closing bool // it ends with a Close
}

type heldFrame struct {
	meta.Frame
	size int
}

// push reports false if the queue is full.
func (q *queue) push(f meta.Frame) bool {
	size := len(meta.EncodeFrame(nil, f)) + frameOverhead
	q.frames, q.size = append(q.frames, heldFrame{f, size}), q.size+size
	return q.size <= maxHeld
}

func (q *queue) shift() {
	q.size -= q.frames[0].size
	q.frames[0] = heldFrame{}
	q.frames = q.frames[1:]
}

// pop removes the next frame. It splits and joins log frames to about the given weight:
// a large one would be a burst, and small ones would each cost a commit.
func (q *queue) pop(weight uint64) meta.Frame {
	head := q.frames[0].Frame
	first, ok := head.(*meta.Log)
	if !ok {
		q.shift()
		return head
	}
	joined, size := &meta.Log{First: first.First}, 0
	for c := (cost{}); len(q.frames) > 0 && c.weight() < weight; {
		next, ok := q.frames[0].Frame.(*meta.Log)
		if !ok || next.First != joined.First+c.ops || size > 0 && size+q.frames[0].size > maxFrameBytes {
			break
		}
		size += q.frames[0].size
		n := 0
		for ; n < len(next.Records) && c.weight() < weight; n++ {
			c.add(next.Records[n].Op)
		}
		joined.Records = append(joined.Records, next.Records[:n]...)
		if n == len(next.Records) {
			q.shift()
		} else {
			q.frames[0].Frame = &meta.Log{First: next.First + uint64(n), Records: next.Records[n:]}
		}
	}
	return joined
}
