package nbd

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"sync"
	"testing"
)

const testSize = 4096

// memoryDevice panics on a range outside it.
type memoryDevice struct {
	mu             sync.Mutex
	cache, durable [testSize]byte
}

func (d *memoryDevice) locked(f func()) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
	return nil
}

func (d *memoryDevice) Size() uint64 { return testSize }

func (d *memoryDevice) Read(_ context.Context, p []byte, off uint64) error {
	return d.locked(func() { copy(p, d.cache[off:][:len(p)]) })
}

func (d *memoryDevice) Write(_ context.Context, p []byte, off uint64) error {
	return d.locked(func() { copy(d.cache[off:][:len(p)], p) })
}

func (d *memoryDevice) Discard(_ context.Context, off, length uint64) error {
	return d.locked(func() { clear(d.cache[off:][:length]) })
}

func (d *memoryDevice) Flush(context.Context) error {
	return d.locked(func() { d.durable = d.cache })
}

// conversation is what a client sends to make one request. It writes ones.
func conversation(r request, options ...[]byte) []byte {
	b := bytes.NewBuffer(be.AppendUint32(nil, flagFixedNewstyle))
	b.Write(bytes.Join(options, nil))
	b.Write(option(optGo, make([]byte, 6)))
	r.Magic = requestMagic
	binary.Write(b, be, r)
	if r.Command == cmdWrite {
		b.Write(bytes.Repeat([]byte{1}, int(r.Length)))
	}
	return b.Bytes()
}

var requests = map[string]struct {
	request
	readOnly bool
	code     uint32
	durable  byte // the first byte afterwards; 2 is cached and 3 durable before
}{
	"write":              {request: request{Command: cmdWrite, Length: 8}, durable: 3},
	"write with FUA":     {request: request{Command: cmdWrite, Flags: cmdFlagFUA, Length: 8}, durable: 1},
	"zeroes with FUA":    {request: request{Command: cmdWriteZeroes, Flags: cmdFlagFUA, Length: 8}, durable: 0},
	"flush":              {request: request{Command: cmdFlush}, durable: 2},
	"write past the end": {request: request{Command: cmdWrite, Offset: testSize - 4, Length: 8}, code: errNoSpace, durable: 3},
	"offset overflow":    {request: request{Command: cmdRead, Offset: 1<<64 - 4, Length: 8}, code: errInvalid, durable: 3},
	"unknown command":    {request: request{Command: 99}, code: errInvalid, durable: 3},
	"read-only trim":     {request: request{Command: cmdTrim, Flags: cmdFlagFUA, Length: 8}, readOnly: true, code: errPermission, durable: 3},
}

func TestRequests(t *testing.T) {
	for name, tt := range requests {
		device := &memoryDevice{cache: [testSize]byte{2}, durable: [testSize]byte{3}}
		e := &Export{Device: device, ReadOnly: tt.readOnly, Log: slog.Default()}
		var out bytes.Buffer
		if err := e.serveConn(t.Context(), bytes.NewReader(conversation(tt.request)), &out); err != io.EOF {
			t.Fatalf("%s: %v", name, err)
		}
		reply := out.Bytes()[out.Len()-16:]
		if be.Uint32(reply) != replyMagic || be.Uint32(reply[4:]) != tt.code || device.durable[0] != tt.durable {
			t.Errorf("%s: reply %x and durable byte %d, want code %d and %d", name, reply, device.durable[0], tt.code, tt.durable)
		}
	}
}

// No input reaches outside the device or changes a read-only export.
func FuzzConnection(f *testing.F) {
	for _, tt := range requests {
		f.Add(conversation(tt.request), tt.readOnly)
	}
	for _, tt := range structuredRequests {
		f.Add(tt.in, true)
	}
	f.Fuzz(func(t *testing.T, in []byte, readOnly bool) {
		before := [testSize]byte{2}
		device := &memoryDevice{cache: before}
		e := &Export{Device: device, ReadOnly: readOnly, Log: slog.Default()}
		_ = e.serveConn(t.Context(), bytes.NewReader(in), io.Discard)
		if readOnly && device.cache != before {
			t.Error("a read-only export was changed")
		}
	})
}
