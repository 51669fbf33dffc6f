package chunk

// FencingToken orders the calls by which a group's leader moves blocks.
type FencingToken struct{ Term, Sequence uint64 }

// Before reports whether t is older than other.
func (t FencingToken) Before(other FencingToken) bool {
	return t.Term < other.Term || t.Term == other.Term && t.Sequence < other.Sequence
}

// Fence adds a token to a server's grant, before it is signed. A chunk server
// refuses a Pull or Delete whose token is older than one that it has seen from the
// group. The token uses the session's fields, which a server's grant leaves empty.
func (g *Grant) Fence(t FencingToken) { g.Owner.Epoch, g.Owner.Session = t.Term, t.Sequence }

// FencingToken returns the token of Fence, if there is one.
func (g *Grant) FencingToken() (FencingToken, bool) {
	return FencingToken{g.Owner.Epoch, g.Owner.Session}, g.Owner.Drive == 0 && g.Owner.Epoch != 0
}
