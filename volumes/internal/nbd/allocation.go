package nbd

import (
	"context"
	"fmt"
)

const (
	allocationContext = "base:allocation"
	allocationID      = 1

	stateHole = 1 << 0
	stateZero = 1 << 1

	// maxExtents bounds the work for one request. The client asks again for the rest.
	maxExtents = 4096
)

// SparseDevice is a device that knows its holes. Its export offers base:allocation.
type SparseDevice interface {
	// Extent describes the run of data or hole that starts at off, up to limit bytes.
	Extent(ctx context.Context, off, limit uint64) (length uint64, hole bool, err error)
}

// answerContexts returns the replies to optListContexts or optSetContexts.
func (c *connection) answerContexts(option uint32, data []byte) []byte {
	listing := option == optListContexts
	if !listing {
		c.sparse = nil // even if the option fails
	}
	name, queries, ok := parseContextQueries(data)
	if !ok || !listing && !c.structured {
		return optionReply(option, repInvalid, nil)
	}
	if !c.hasName(name) {
		return c.unknownExport(option)
	}
	wanted := listing && len(queries) == 0
	for _, query := range queries {
		wanted = wanted || query == allocationContext || listing && query == "base:"
	}
	ack := optionReply(option, repAck, nil)
	sparse, ok := c.Device.(SparseDevice)
	if !ok || !wanted {
		return ack
	}
	var id uint32
	if !listing {
		c.sparse, id = sparse, allocationID
	}
	return append(optionReply(option, repContext, append(be.AppendUint32(nil, id), allocationContext...)), ack...)
}

func parseContextQueries(data []byte) (export []byte, queries []string, ok bool) {
	export, data, ok = cutString(data)
	if !ok || len(data) < 4 {
		return nil, nil, false
	}
	count := be.Uint32(data)
	for data = data[4:]; ok && len(data) > 0; {
		var query []byte
		query, data, ok = cutString(data)
		queries = append(queries, string(query))
	}
	return export, queries, ok && uint32(len(queries)) == count
}

// blockStatus returns the payload of the reply to cmdBlockStatus.
func (c *connection) blockStatus(ctx context.Context, r request) ([]byte, error) {
	extents := maxExtents
	if r.Flags&cmdFlagOneExtent != 0 {
		extents = 1
	}
	payload := be.AppendUint32(nil, allocationID)
	for off, end := r.Offset, r.Offset+uint64(r.Length); off < end && extents > 0; extents-- {
		length, hole, err := c.sparse.Extent(ctx, off, end-off)
		if err != nil {
			return nil, err
		}
		if length == 0 || length > end-off {
			return nil, fmt.Errorf("the device reports an extent of %d bytes in a range of %d", length, end-off)
		}
		var state uint32
		if hole {
			state = stateHole | stateZero
		}
		payload = be.AppendUint32(be.AppendUint32(payload, uint32(length)), state)
		off += length
	}
	return payload, nil
}
