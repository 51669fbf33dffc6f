package meta

import (
	"encoding/hex"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// TokenID names a capability token; random. Zero is no token.
type TokenID [16]byte

// String renders the id in hex.
func (id TokenID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText implements encoding.TextMarshaler.
func (id TokenID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler; the empty text is the
// zero id.
func (id *TokenID) UnmarshalText(text []byte) error {
	b, err := hex.DecodeString(string(text))
	if err != nil || len(b) != len(id) && len(b) != 0 {
		return errs.E("token.id", errs.Invalid, fmt.Sprintf("%.80q is not a token id of 32 hex digits", text), err)
	}
	*id = TokenID{}
	copy(id[:], b)
	return nil
}

// TokenFacts are what servers remember of the token that opened a session.
type TokenFacts struct {
	ID      TokenID
	Issued  int64 // Unix nanoseconds
	Expires int64 // Unix seconds, 0 = never
	Labels  map[string]string
}

// Wire codes the fields in order.
func (x *TokenFacts) Wire(c *wire.Coder) {
	c.Fixed(x.ID[:])
	c.I64(&x.Issued)
	c.I64(&x.Expires)
	WireLabels(c, &x.Labels)
}

// LabelUntrusted, with any value, marks a token whose bearer may run a modified client.
// Its session is untrusted even if its stream proves the cluster key. It needs ClusterV3.
const LabelUntrusted = "agentdrive/untrusted"

// Untrusted reports whether the token has LabelUntrusted.
func (x *TokenFacts) Untrusted() bool {
	_, marked := x.Labels[LabelUntrusted]
	return marked
}

// A token's Issued may be a serial number in this range instead of a time. Revoking such a token
// with RevokeCall.Serial also revokes those of the drive with lower numbers, so one record
// stands for all. Volumes number the tokens of their holders.
const (
	MinSerial int64 = 2
	MaxSerial int64 = 1 << 50
)

// CallNextSerial takes a GroupDriveCall and returns a SerialReply. It goes to the leader of the group.
const CallNextSerial = "NextSerial"

// SerialReply has the lowest serial number that is not revoked.
type SerialReply struct {
	Next  int64
	InUse map[int64]TokenID `json:",omitempty"` // by serial number: the tokens that have a session
}

// IsSerial reports whether a token's Issued is a serial number.
func IsSerial(issued int64) bool { return issued >= MinSerial && issued <= MaxSerial }

// Has reports whether the token carries all of labels.
func (x *TokenFacts) Has(labels map[string]string) bool {
	for name, value := range labels {
		if v, ok := x.Labels[name]; !ok || v != value {
			return false
		}
	}
	return true
}

// WireLabels codes labels by name, ascending. Decoded, none are nil.
func WireLabels(c *wire.Coder, p *map[string]string) {
	if !c.Decoding() {
		names := slices.Sorted(maps.Keys(*p))
		c.Len(len(names))
		for _, name := range names {
			value := (*p)[name]
			c.String(&name)
			c.String(&value)
		}
		return
	}
	*p = nil
	last := ""
	for i := range c.Len(0) {
		var name, value string
		c.String(&name)
		c.String(&value)
		if c.Err() != nil {
			return
		}
		if i > 0 && name <= last {
			c.Fail("labels out of order")
			return
		}
		if *p == nil {
			*p = map[string]string{}
		}
		(*p)[name], last = value, name
	}
}

// Tokens names tokens of a drive: one by its id, or all that carry these
// labels. With both, both must hold; with neither, none does.
type Tokens struct {
	ID     TokenID           `json:",omitzero"`
	Labels map[string]string `json:",omitempty"`
}

// Match reports whether a token is one of those named.
func (x *Tokens) Match(t *TokenFacts) bool {
	if x.ID == (TokenID{}) && len(x.Labels) == 0 {
		return false
	}
	return (x.ID == TokenID{} || x.ID == t.ID) && t.Has(x.Labels)
}

// RevokeCall revokes tokens of a drive. Until is when the last of them expires,
// Unix seconds: servers remember the revocation so long; 0 = for ever.
type RevokeCall struct {
	Group  uint32
	Drive  DriveID
	Tokens Tokens
	Until  int64 `json:",omitempty"`
	// Serial is the Issued of the token Tokens.ID. It matters if IsSerial.
	Serial int64 `json:",omitempty"`
	// Workload says that Tokens is the LabelBearer of a workload, so that CallRetireBearers applies.
	Workload bool `json:",omitempty"`
}

// LabelBearer is the ID of the workload that a token of the control plane is for.
const LabelBearer = "bearer"

// CallRetireBearers takes a RetireBearersCall and returns Empty. It goes to the leader of the group.
const CallRetireBearers = "RetireBearers"

// RetireBearersCall lets the servers refuse the earlier tokens of all workloads but Live, and
// so drop their revocations.
type RetireBearersCall struct {
	Group  uint32
	Drive  DriveID
	Listed int64    // Unix nanoseconds, from before Live was listed
	Live   []string // the LabelBearer of every workload that could use the drive
}

// RevokeReply tells how many sessions ended.
type RevokeReply struct{ Sessions int }

// CallCarryTokens (GroupCall -> Empty; leader of the drive group) keeps the tokens of the open
// sessions valid beyond the end of a key rotation. It needs ClusterV4.
const CallCarryTokens = "CarryTokens"
