package nbd

const (
	replyMagic = 0x67446698
	chunkMagic = 0x668e33ef

	chunkFlagDone = 1 << 0

	chunkNone        = 0
	chunkData        = 1
	chunkBlockStatus = 5
	chunkError       = 1<<15 + 1
)

// reply answers a request with an error code or a payload. A structured reply has one
// chunk, and is used only where the protocol requires it.
func (c *connection) reply(r request, code uint32, payload []byte) error {
	switch {
	case !c.structured || r.Command != cmdRead && r.Command != cmdBlockStatus:
		return c.send(be.AppendUint64(be.AppendUint32(be.AppendUint32(nil, replyMagic), code), r.Cookie), payload)
	case code != 0:
		const messageLength = 0
		return c.sendChunk(r, chunkError, be.AppendUint16(be.AppendUint32(nil, code), messageLength), nil)
	case r.Command == cmdBlockStatus:
		return c.sendChunk(r, chunkBlockStatus, nil, payload)
	case len(payload) == 0:
		return c.sendChunk(r, chunkNone, nil, nil)
	}
	return c.sendChunk(r, chunkData, be.AppendUint64(nil, r.Offset), payload)
}

func (c *connection) sendChunk(r request, kind uint16, fields, payload []byte) error {
	header := be.AppendUint16(be.AppendUint16(be.AppendUint32(nil, chunkMagic), chunkFlagDone), kind)
	header = be.AppendUint32(be.AppendUint64(header, r.Cookie), uint32(len(fields)+len(payload)))
	return c.send(header, fields, payload)
}
