package chunkrpc

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/internal/dataconn"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// Kind says what a frame of a data connection is.
type Kind uint8

// Kinds of frames.
const (
	Done   Kind = iota // reply
	Failed             // reply; the header is an rpcerr.Record
	Put                // PutRequest and the block -> Empty
	Get                // GetRequest -> GetReply and the bytes
	Fetch              // FetchRequest -> FetchReply and the whole block
	// PutReserve is Put with chunk.Block.Reserve. An older server closes the connection.
	PutReserve
	// Append is Put for a block of a write log. An older server closes the connection.
	Append
)

// A frame begins with
//
//	kind, u8 | length of the header, u32 big endian | length of the payload, u32
const frameStart = 9

// ReadBuffer lets one system call read a frame with a few pages.
const ReadBuffer = 16 << 10

// ShortData is the most data of a short call, whose time is mostly that of waking threads. It fits a
// socket's buffer, so sending it does not wait for the peer.
const ShortData = 64 << 10

// maxHeader bounds headers: the largest is that of Put, with 64 checksums.
const maxHeader = 16 << 10

// WriteFrame sends one frame in one piece, after the bytes of prefix. It keeps
// nothing.
func WriteFrame(conn net.Conn, prefix string, kind Kind, header, payload []byte) error {
	out := AppendFrame(nil, kind, header, payload)
	if prefix != "" {
		out[0] = append([]byte(prefix), out[0]...)
	}
	if vectored, ok := conn.(*dataconn.Conn); ok {
		return vectored.WriteBuffers(out)
	}
	_, err := out.WriteTo(conn)
	return err
}

// AppendFrame adds a frame to those that are sent together. It does not copy the payload.
func AppendFrame(out net.Buffers, kind Kind, header, payload []byte) net.Buffers {
	b := append(make([]byte, 0, frameStart+len(header)), byte(kind))
	b = binary.BigEndian.AppendUint32(b, uint32(len(header)))
	b = binary.BigEndian.AppendUint32(b, uint32(len(payload)))
	out = append(out, append(b, header...))
	if len(payload) > 0 {
		out = append(out, payload)
	}
	return out
}

// ReadFrame reads the next frame up to its payload, whose length it returns.
// errs.Corrupt if it is none; other errors are the connection's.
func ReadFrame(r *bufio.Reader) (kind Kind, header []byte, payload int, err error) {
	var b [frameStart]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return 0, nil, 0, err
	}
	h, n := binary.BigEndian.Uint32(b[1:]), binary.BigEndian.Uint32(b[5:])
	if h > maxHeader || n > chunk.MaxBlock {
		return 0, nil, 0, errs.E("chunk.frame", errs.Corrupt, fmt.Sprintf("header of %d bytes, payload of %d", h, n), nil)
	}
	header = make([]byte, h)
	if _, err := io.ReadFull(r, header); err != nil {
		return 0, nil, 0, err
	}
	return Kind(b[0]), header, int(n), nil
}

// Encode makes a header.
func Encode(header wire.Message) []byte { return wire.Marshal(nil, Version, header) }

// Decode reads a header. Byte slices in it alias b.
func Decode(b []byte, header wire.Message) error {
	if err := wire.Unmarshal(b, Version, header); err != nil {
		return errs.E("chunk.decode", errs.Other, fmt.Sprintf("header of %T", header), err)
	}
	return nil
}
