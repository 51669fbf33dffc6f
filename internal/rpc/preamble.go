package rpc

import (
	"encoding/binary"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
)

// ClusterID identifies a cluster for good. See also package incarnation.
type ClusterID [16]byte

// String is the id in hexadecimal.
func (c ClusterID) String() string { return fmt.Sprintf("%x", c[:]) }

// Preamble is what the dialer of a Raft connection says first. On the wire its
// integers are big endian:
//
//	offset  size
//	     0     4  magic, bytes AD 52 46 54
//	     4     1  version, 1 or 2
//	     5     4  group
//	     9    16  cluster id
//	    25     4  sender's server id
//	    29    16  sender's cluster incarnation, in version 2 only
//
// Version 2 is sent once the cluster has an incarnation ID, which needs all its servers
// to know that version.
//
// The accepting side answers with one byte: answerWelcome, or the reason for
// refusing, after which it closes. The magic's first byte is no ASCII, so
// that neither HTTP/2 ("PRI ") nor TLS (16 hex) can be taken for it.
type Preamble struct {
	Group   uint32
	Cluster ClusterID
	Sender  uint32

	Incarnation incarnation.ID
}

// DataStart is what the dialer of a connection says first that a service speaks
// its own protocol on, rather than gRPC.
const DataStart = "\xadBLK"

// RelayStart is like DataStart, for a client whose blocks the server passes on.
const RelayStart = "\xadRLY"

const (
	preambleMagic   = "\xadRFT"
	preambleVersion = 2
	preambleSize    = 29     // of version 1
	http2Start      = "PRI " // of the HTTP/2 connection preface
	httpGet         = "GET " // of an HTTP/1.1 request
	tlsStart        = 0x16   // of a TLS handshake
	peekSize        = 4      // all starts
)

// AppendPreamble appends the wire form of p to dst.
func AppendPreamble(dst []byte, p Preamble) []byte {
	version, tail := byte(preambleVersion), p.Incarnation[:]
	if p.Incarnation.IsZero() {
		version, tail = 1, nil
	}
	dst = append(dst, preambleMagic...)
	dst = append(dst, version)
	dst = binary.BigEndian.AppendUint32(dst, p.Group)
	dst = append(dst, p.Cluster[:]...)
	dst = binary.BigEndian.AppendUint32(dst, p.Sender)
	return append(dst, tail...)
}

// fullPreambleSize returns the size of the preamble that begins with b.
func fullPreambleSize(b []byte) int {
	if len(b) > 4 && b[4] == preambleVersion {
		return preambleSize + len(incarnation.ID{})
	}
	return preambleSize
}

// DecodePreamble reads exactly one preamble. errs.Corrupt for a wrong size or
// magic, errs.Version for a version this program does not know.
func DecodePreamble(b []byte) (Preamble, error) {
	var p Preamble
	if size := fullPreambleSize(b); len(b) != size {
		return p, errs.E("rpc.preamble", errs.Corrupt, fmt.Sprintf("%d bytes instead of %d", len(b), size), nil)
	}
	if string(b[:4]) != preambleMagic {
		return p, errs.E("rpc.preamble", errs.Corrupt, fmt.Sprintf("magic is %x", b[:4]), nil)
	}
	if b[4] < 1 || b[4] > preambleVersion {
		return p, errs.E("rpc.preamble", errs.Version, fmt.Sprintf("version %d, this program knows %d", b[4], preambleVersion), nil).
			WithHint("run the same version of agentdrive on all servers")
	}
	p.Group = binary.BigEndian.Uint32(b[5:])
	copy(p.Cluster[:], b[9:25])
	p.Sender = binary.BigEndian.Uint32(b[25:])
	if copy(p.Incarnation[:], b[preambleSize:]) > 0 && p.Incarnation.IsZero() {
		return p, errs.E("rpc.preamble", errs.Corrupt, "the incarnation is zero", nil)
	}
	return p, nil
}

// The answers to a preamble. Append only.
const (
	answerWelcome     = 0
	answerVersion     = 1
	answerCluster     = 2
	answerGroup       = 3
	answerShutdown    = 4
	answerKey         = 5
	answerIncarnation = 6
)

// answerError turns an answer into what the dialer returns.
func answerError(answer byte, addr string, p Preamble) error {
	switch answer {
	case answerWelcome:
		return nil
	case answerVersion:
		return errs.E("rpc.raft.dial", errs.Version, fmt.Sprintf("%s does not know preamble version %d", addr, preambleVersion), nil).
			WithHint("run the same version of agentdrive on all servers")
	case answerCluster:
		return errs.E("rpc.raft.dial", errs.Mismatch, fmt.Sprintf("%s belongs to another cluster than %s", addr, p.Cluster), nil).
			WithHint("compare the cluster ids of both data directories; one of the addresses is wrong")
	case answerIncarnation:
		return errs.E("rpc.raft.dial", errs.Mismatch, addr+" belongs to another incarnation of the cluster", nil).
			WithHint("check that the disks of both servers are mounted")
	case answerGroup:
		return errs.E("rpc.raft.dial", errs.Unavailable, fmt.Sprintf("%s does not serve group %d now", addr, p.Group), nil)
	case answerShutdown:
		return errs.E("rpc.raft.dial", errs.Unavailable, addr+" is shutting down", nil)
	case answerKey:
		return errs.E("rpc.raft.dial", errs.Refused, addr+" wants proof that this server holds the cluster's key", nil).
			WithHint("start all servers of the cluster with the same key file")
	}
	return errs.E("rpc.raft.dial", errs.Corrupt, fmt.Sprintf("%s answered the preamble with byte %d", addr, answer), nil)
}
