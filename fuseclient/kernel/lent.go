//go:build linux

package kernel

// lentData is a part of a READ's reply that lies in the Backend's memory.
type lentData struct {
	at      int
	data    []byte
	release func()
}

// maxLent keeps a reply within the pieces that writev(2) takes.
const maxLent = 256

// MayLend reports whether Backend.ReadData may call ReplyFrom, which only a READ of the kernel allows.
func (c *Call) MayLend() bool { return c != nil && c.isRead && len(c.lent) < maxLent }

// ReplyFrom takes the place of copying data to the offset at of ReadData's buffer. Offsets must ascend.
// release is called when the data is no longer needed.
func (c *Call) ReplyFrom(at int, data []byte, release func()) {
	c.lent = append(c.lent, lentData{at, data, release})
}

func (c *Call) releaseLent() {
	for _, l := range c.lent {
		l.release()
	}
	c.lent = nil
}

// send writes a request's reply, and reports whether the kernel took it.
func (r *request) send(reply []byte) bool {
	defer r.call.releaseLent()
	if len(r.call.lent) == 0 || len(reply) == outHeaderBytes {
		return r.to.Send(reply)
	}
	return r.to.SendPieces(r.call.withLent(reply, outHeaderBytes))
}

// withLent returns the parts of a reply whose data begins at the offset start.
func (c *Call) withLent(reply []byte, start int) [][]byte {
	pieces, next := make([][]byte, 0, 2*len(c.lent)+1), 0
	for _, l := range c.lent {
		at := start + l.at
		pieces, next = append(pieces, reply[next:at], l.data), at+len(l.data)
	}
	return append(pieces, reply[next:])
}
