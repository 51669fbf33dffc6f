package nbd

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"testing"

	"agentdrive/volumes"
)

// Extent takes every zero byte for a hole.
func (d *memoryDevice) Extent(_ context.Context, off, limit uint64) (length uint64, hole bool, err error) {
	err = d.locked(func() {
		part := d.cache[off:][:limit]
		hole = part[0] == 0
		for length < limit && (part[length] == 0) == hole {
			length++
		}
	})
	return length, hole, err
}

func words(values ...uint32) []byte {
	b, _ := binary.Append(nil, be, values)
	return b
}

func option(kind uint32, data []byte) []byte {
	b, _ := binary.Append(nil, be, optionHeader{optionMagic, kind, uint32(len(data))})
	return append(b, data...)
}

func query(kind uint32, name string) []byte {
	return option(kind, append(words(0, 1, uint32(len(name))), name...))
}

func chunk(kind uint32, payload []byte) []byte {
	return append(words(chunkMagic, chunkFlagDone<<16|kind, 0, 0, uint32(len(payload))), payload...)
}

var (
	structured   = option(optStructuredReplies, nil)
	allocation   = query(optSetContexts, allocationContext)
	statusOfAll  = request{Command: cmdBlockStatus, Length: testSize}
	invalidChunk = chunk(chunkError, append(words(errInvalid), 0, 0))
)

func withAllocation(r request) []byte { return conversation(r, structured, allocation) }

// The device has data in bytes 8 to 11.
var structuredRequests = map[string]struct {
	in, reply []byte
	dense     bool // the device has no Extent
}{
	"all extents": {in: withAllocation(statusOfAll), reply: chunk(chunkBlockStatus, words(allocationID, 8, 3, 4, 0, testSize-12, 3))},
	"one extent": {
		in:    withAllocation(request{Command: cmdBlockStatus, Flags: cmdFlagOneExtent, Offset: 9, Length: 99}),
		reply: chunk(chunkBlockStatus, words(allocationID, 3, 0)),
	},
	"status past the end": {in: withAllocation(request{Command: cmdBlockStatus, Offset: 1, Length: testSize}), reply: invalidChunk},
	"status of nothing":   {in: withAllocation(request{Command: cmdBlockStatus}), reply: invalidChunk},
	"dense device":        {in: withAllocation(statusOfAll), dense: true, reply: invalidChunk},
	"only listed":         {in: conversation(statusOfAll, structured, query(optListContexts, "base:")), reply: invalidChunk},
	"deselected":          {in: conversation(statusOfAll, structured, allocation, query(optSetContexts, "other:")), reply: invalidChunk},
	"truncated query":     {in: conversation(statusOfAll, structured, option(optSetContexts, words(0, 1, 99))), reply: invalidChunk},
	"simple replies":      {in: conversation(statusOfAll, allocation), reply: words(replyMagic, errInvalid, 0, 0)},
	"read":                {in: withAllocation(request{Offset: 8, Length: 4}), reply: chunk(chunkData, words(0, 8, 0x01020304))},
	"read of nothing":     {in: withAllocation(request{}), reply: chunk(chunkNone, nil)},
	"read past the end":   {in: withAllocation(request{Offset: testSize, Length: 1}), reply: invalidChunk},
}

func TestStructuredReplies(t *testing.T) {
	for name, tt := range structuredRequests {
		e := &Export{Device: &memoryDevice{cache: [testSize]byte{8: 1, 2, 3, 4}}, Log: slog.Default()}
		if tt.dense {
			e.Device = struct{ volumes.Device }{e.Device}
		}
		var out bytes.Buffer
		if err := e.serveConn(t.Context(), bytes.NewReader(tt.in), &out); err != io.EOF {
			t.Fatalf("%s: %v", name, err)
		}
		if _, reply, _ := bytes.Cut(out.Bytes(), optionReply(optGo, repAck, nil)); !bytes.Equal(reply, tt.reply) {
			t.Errorf("%s: got %x, want %x", name, reply, tt.reply)
		}
	}
}
