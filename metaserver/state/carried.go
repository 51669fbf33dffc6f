package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"maps"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// CarryTokens records the tokens of the open sessions, in place of those recorded before. They stay
// valid for what their sessions do when the key that signed them is retired.
type CarryTokens struct{}

// Wire codes nothing.
func (*CarryTokens) Wire(*wire.Coder) {}

func keyCarried() []byte { return append(prefix(spaceCounter), "carried-token"...) }

func keyCarriedToken(id meta.TokenID) []byte { return append(keyCarried(), id[:]...) }

func (*CarryTokens) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	move, moveErr := ReadMove(tx)
	sessions, err := Sessions(tx)
	if err := cmp.Or(moveErr, err); err != nil {
		return nil, err
	} else if move.Phase == MoveFrozen || move.Phase == MoveLeft {
		return nil, errs.E("", errs.Busy, "a drive is moving to another group", nil).WithHint("run the command again")
	}
	if err := wipe(tx, keyCarried()); err != nil {
		return nil, err
	}
	for _, s := range sessions {
		carried := Session{Drive: s.Drive, Path: s.Path, Mode: s.Mode, Token: s.Token}
		store(tx, binary.BigEndian.AppendUint64(keyCarriedToken(s.Token.ID), uint64(s.ID)), &carried)
	}
	return nil, nil
}

// IsCarried reports whether a session with that token had at least the rights of c at the last
// CarryTokens. Nothing else that the token says counts, since a retired key can sign anything.
func IsCarried(v kv.View, c *meta.Capability, token *meta.TokenFacts) (carried bool, err error) {
	signed := func(t meta.TokenFacts) []byte {
		t.Labels = maps.Clone(t.Labels)
		delete(t.Labels, meta.LabelActor)
		return wire.Marshal(nil, recordVersion, &t)
	}
	facts := signed(*token)
	err = scanRecords(v, keyCarriedToken(token.ID), func(s *Session) bool {
		within := s.Path == "/" || c.Path == s.Path || strings.HasPrefix(c.Path, s.Path+"/")
		carried = s.Drive == c.Drive && within && c.Mode >= s.Mode && bytes.Equal(facts, signed(s.Token))
		return !carried
	})
	return carried, err
}
