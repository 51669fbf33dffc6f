package server_test

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
)

// What a session's grant reaches: the blocks of its drive, or of its subtree.
func TestGrants(t *testing.T) {
	n := memnet.New()
	c := dial(t, n.Host("m1"), serve(t, n.Host("c1"), "c1:0", memstore.New(chunktest.Cluster)))
	owner := chunk.Owner{Group: 1, Drive: 2, Session: 3, Epoch: 1}
	block := func(seed uint64, o chunk.Owner) chunk.Block {
		b := chunktest.Block(seed, 100)
		b.Owner = o
		return b
	}
	beside, elsewhere := owner, owner
	beside.Session, elsewhere.Drive = 4, 9
	own, neighbor, foreign := block(1, owner), block(2, beside), block(3, elsewhere)
	for _, b := range []chunk.Block{own, neighbor, foreign} {
		chunktest.MustPut(t, c, b)
	}
	whole := chunk.Grant{Cluster: chunktest.Cluster, Owner: owner, Rights: chunk.RightRead | chunk.RightWrite}
	subtree := whole
	subtree.Root = 77
	prove := func(g chunk.Grant, key *trust.Key, id chunk.BlockID) chunk.Grant {
		g.Proof = g.Prove(key, id)
		return g
	}
	forged, expired, raised := whole, whole, chunktest.Signed(whole)
	forged.Sign(trust.New())
	expired.Expires = time.Now().Unix() - 1
	raised.Owner.Drive = 9
	otherRoot := subtree
	otherRoot.Root = 78
	stolen := chunktest.Signed(subtree)
	stolen.Proof = otherRoot.Prove(chunktest.Key, neighbor.ID)
	ok := errs.Other
	for _, tt := range []struct {
		name  string
		grant chunk.Grant
		id    chunk.BlockID
		want  errs.Kind
	}{
		{"own", chunktest.Signed(whole), own.ID, ok},
		{"same drive", chunktest.Signed(whole), neighbor.ID, ok},
		{"other drive", chunktest.Signed(whole), foreign.ID, errs.Refused},
		{"unknown", chunktest.Signed(whole), chunk.BlockID{1}, errs.NotExist},
		{"unsigned", whole, own.ID, errs.Refused},
		{"signed with another key", forged, own.ID, errs.Refused},
		{"expired", chunktest.Signed(expired), own.ID, errs.Refused},
		{"changed after signing", raised, foreign.ID, errs.Refused},
		{"subtree, own", chunktest.Signed(subtree), own.ID, ok},
		{"subtree, without proof", chunktest.Signed(subtree), neighbor.ID, errs.Refused},
		{"subtree, unknown", chunktest.Signed(subtree), chunk.BlockID{1}, errs.NotExist},
		{"subtree, proven", prove(chunktest.Signed(subtree), chunktest.Key, neighbor.ID), neighbor.ID, ok},
		{"subtree, proof of another block", prove(chunktest.Signed(subtree), chunktest.Key, own.ID), neighbor.ID, errs.Refused},
		{"subtree, forged proof", prove(chunktest.Signed(subtree), trust.New(), neighbor.ID), neighbor.ID, errs.Refused},
		{"subtree, proof for another root", stolen, neighbor.ID, errs.Refused},
	} {
		if _, err := chunk.Get(t.Context(), c, tt.grant, tt.id, 0, 100); errs.KindOf(err) != tt.want || (err == nil) != (tt.want == ok) {
			t.Errorf("%s: %v (kind %v), want kind %v", tt.name, err, errs.KindOf(err), tt.want)
		}
	}
	g := chunktest.Signed(whole)
	chunktest.WantKind(t, c.Put(t.Context(), g, block(4, beside)), errs.Refused)
	if err := c.Put(t.Context(), g, block(4, owner)); err != nil {
		t.Error(err)
	}
	_, err := c.List(t.Context(), g, nil, chunk.BlockID{}, 10)
	chunktest.WantKind(t, err, errs.Refused)
	_, err = c.Has(t.Context(), g, []chunk.BlockID{foreign.ID})
	chunktest.WantKind(t, err, errs.Refused)
	_, err = c.Fetch(t.Context(), g, own.ID)
	chunktest.WantKind(t, err, errs.Refused)
}
