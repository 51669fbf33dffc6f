package state

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// The operations of this file need meta.ClusterV2. Their result is *meta.EmptyResult.

// SetServerState changes the state of a server, and begins a placement epoch if
// that changes the set of active chunk servers. It is also the stored record.
// errs.Stale: the state is not From.
type SetServerState struct {
	Server   meta.ServerRef
	From, To meta.ServerState
}

func (*SetServerState) internalKind() uint8 { return kindSetServerState }

// Wire codes the fields in order.
func (x *SetServerState) Wire(c *wire.Coder) {
	c.String((*string)(&x.Server.Role))
	c.U32(&x.Server.ID)
	c.String((*string)(&x.From))
	c.String((*string)(&x.To))
}

// SetPolicy changes cluster settings; zero fields stay as they are. Copies can
// only go from 1 to 3, and Groups only up.
type SetPolicy struct {
	Copies    uint32
	DownAfter uint64 // nanoseconds
	Groups    uint32
}

func (*SetPolicy) internalKind() uint8 { return kindSetPolicy }

// Wire codes the fields in order.
func (x *SetPolicy) Wire(c *wire.Coder) {
	c.U32(&x.Copies)
	c.U64(&x.DownAfter)
	c.U32(&x.Groups)
}

// MoveBlocks records that blocks have been copied to their servers in Epoch.
type MoveBlocks struct {
	Epoch uint64
	Moves []tree.BlockMove
}

func (*MoveBlocks) internalKind() uint8 { return kindMoveBlocks }

// Wire codes the fields in order.
func (x *MoveBlocks) Wire(c *wire.Coder) {
	c.U64(&x.Epoch)
	wire.List(c, &x.Moves, func(c *wire.Coder, m *tree.BlockMove) { m.Wire(c) })
}

// ForgetSurplus takes deleted copies off the surplus list.
type ForgetSurplus struct{ Copies []meta.BlockCopy }

func (*ForgetSurplus) internalKind() uint8 { return kindForgetSurplus }

// Wire codes the list.
func (x *ForgetSurplus) Wire(c *wire.Coder) {
	wire.List(c, &x.Copies, func(c *wire.Coder, b *meta.BlockCopy) { b.Wire(c) })
}

func keyServerState(ref meta.ServerRef) []byte {
	return binary.BigEndian.AppendUint32(append(prefix(spaceServerState), ref.Role...), ref.ID)
}

func keyDownAfter() []byte        { return append(prefix(spaceCounter), "down-after"...) }
func keyCopiesRaised() []byte     { return append(prefix(spaceCounter), "copies-raised"...) }
func keySingleCopyEpochs() []byte { return append(prefix(spaceCounter), "single-copy-epochs"...) }

// Membership is the part of the cluster map that cluster version 2 added.
type Membership struct {
	Inactive  []meta.InactiveServer
	DownAfter uint64 // nanoseconds; 0: the default
	// SingleCopyEpochs is the last placement epoch before copies went from 1 to 3.
	SingleCopyEpochs uint64
	CopiesRaised     uint64 // when that was, in Unix nanoseconds
}

// ReadMembership reads the states of servers and the cluster settings.
func ReadMembership(v kv.View) (m Membership, err error) {
	if m.DownAfter, err = loadCounter(v, keyDownAfter()); err != nil {
		return m, err
	}
	if m.SingleCopyEpochs, err = loadCounter(v, keySingleCopyEpochs()); err != nil {
		return m, err
	}
	if m.CopiesRaised, err = loadCounter(v, keyCopiesRaised()); err != nil {
		return m, err
	}
	err = scanRecords(v, prefix(spaceServerState), func(s *SetServerState) bool {
		m.Inactive = append(m.Inactive, meta.InactiveServer{ServerRef: s.Server, State: s.To})
		return true
	})
	return m, err
}

// StateOf reads the state of a server. An unknown server is meta.ServerActive.
func StateOf(v kv.View, ref meta.ServerRef) (meta.ServerState, error) {
	rec := SetServerState{To: meta.ServerActive}
	_, err := load(v, keyServerState(ref), &rec)
	return rec.To, err
}

// RemovedError is the answer to a removed server that tries to come back.
func RemovedError(ref meta.ServerRef) error {
	return errs.E("", errs.Refused, ref.String()+" has been removed from the cluster", nil).
		WithHint("to use this host again, start the server with a new --id and an empty --data directory")
}

func activeServers(v kv.View) ([]Server, error) {
	all, err := servers(v)
	if err != nil {
		return nil, err
	}
	var active []Server
	for _, s := range all {
		if state, err := StateOf(v, meta.ChunkRef(s.ID)); err != nil {
			return nil, err
		} else if state == meta.ServerActive {
			active = append(active, s)
		}
	}
	return active, nil
}

// MapVersion reads ClusterMap.Version alone.
func MapVersion(v kv.View) (uint64, error) { return loadCounter(v, keyMapVersion()) }

func bumpMapVersion(tx kv.Tx) error {
	version, err := MapVersion(tx)
	if err == nil {
		storeCounter(tx, keyMapVersion(), version+1)
	}
	return err
}

func setServerState(tx kv.Tx, op *SetServerState) error {
	current, err := StateOf(tx, op.Server)
	switch {
	case err != nil || current == op.To:
		return err
	case current == meta.ServerRemoved:
		return RemovedError(op.Server)
	case current != op.From:
		return errs.E("", errs.Stale, fmt.Sprintf("%s is %s, not %s", op.Server, current, op.From), nil)
	}
	isChunk, id := op.Server.Role == meta.ChunkServer, chunk.ServerID(op.Server.ID)
	if isChunk && current == meta.ServerActive {
		if err := checkCanLeave(tx, id); err != nil {
			return err
		}
	}
	if op.To == meta.ServerActive {
		tx.Delete(keyServerState(op.Server))
	} else {
		store(tx, keyServerState(op.Server), op)
	}
	if isChunk && op.To == meta.ServerRemoved {
		tx.Delete(keyServer(id))
	}
	if isChunk && (current == meta.ServerActive || op.To == meta.ServerActive) {
		if err := newPlacement(tx); err != nil {
			return err
		}
	}
	return bumpMapVersion(tx)
}

// checkCanLeave refuses to leave fewer active chunk servers than copies.
func checkCanLeave(v kv.View, id chunk.ServerID) error {
	var cluster Cluster
	if _, err := load(v, keyCluster(), &cluster); err != nil {
		return err
	}
	active, err := activeServers(v)
	switch {
	case err != nil:
		return err
	case !slices.ContainsFunc(active, func(s Server) bool { return s.ID == id }):
		return errs.E("", errs.NotExist, "there is no "+meta.ChunkRef(id).String(), nil).WithHint("see `agentdrive server list`")
	case len(active) <= int(cluster.Copies):
		return errs.E("", errs.Refused,
			fmt.Sprintf("without %s, %d chunk servers would be left for %d copies", meta.ChunkRef(id), len(active)-1, cluster.Copies), nil).
			WithHint("start another chunk server with a new --id first")
	}
	return nil
}

func setPolicy(tx kv.Tx, now int64, op *SetPolicy) error {
	var cluster Cluster
	if _, err := load(tx, keyCluster(), &cluster); err != nil {
		return err
	}
	if op.Groups > cluster.Groups {
		if l, err := Layout(tx); err != nil || l != nil {
			return cmp.Or(err, error(errLayoutChanged))
		}
		cluster.Groups = op.Groups
		store(tx, keyCluster(), &cluster)
	}
	if op.Copies != 0 && op.Copies != cluster.Copies {
		if err := raiseCopies(tx, cluster, op.Copies); err != nil {
			return err
		}
		storeCounter(tx, keyCopiesRaised(), uint64(now))
	}
	if op.DownAfter != 0 {
		storeCounter(tx, keyDownAfter(), op.DownAfter)
	}
	return bumpMapVersion(tx)
}

func raiseCopies(tx kv.Tx, cluster Cluster, copies uint32) error {
	if cluster.Copies != 1 || copies != 3 {
		return errs.E("", errs.Invalid, fmt.Sprintf("cannot change the number of copies from %d to %d", cluster.Copies, copies), nil).
			WithHint("it can only be raised from 1 to 3")
	}
	active, err := activeServers(tx)
	if err != nil {
		return err
	}
	if len(active) < int(copies) {
		return errs.E("", errs.Refused, fmt.Sprintf("%d copies need %d active chunk servers, and there are %d", copies, copies, len(active)), nil).
			WithHint("start more chunk servers first")
	}
	epoch, err := loadCounter(tx, keyPlacementEpoch())
	if err != nil {
		return err
	}
	storeCounter(tx, keySingleCopyEpochs(), epoch)
	cluster.Copies, cluster.Quorum, cluster.MinCopies = 3, 2, 2
	store(tx, keyCluster(), &cluster)
	return newPlacement(tx)
}
