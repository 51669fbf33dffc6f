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

// SetServerState changes the state of a server, and begins a placement epoch if
// that changes the set of active chunk servers. It is also the stored record.
// errs.Stale: the state is not From.
type SetServerState struct {
	Server   meta.ServerRef
	From, To meta.ServerState
}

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

// Wire codes the fields in order.
func (x *SetPolicy) Wire(c *wire.Coder) {
	c.U32(&x.Copies)
	c.U64(&x.DownAfter)
	c.U32(&x.Groups)
}

func keyServerState(ref meta.ServerRef) []byte {
	return binary.BigEndian.AppendUint32(append(prefix(spaceServerState), ref.Role...), ref.ID)
}

func keyDownAfter() []byte        { return append(prefix(spaceCounter), "down-after"...) }
func keyCopiesRaised() []byte     { return append(prefix(spaceCounter), "copies-raised"...) }
func keySingleCopyEpochs() []byte { return append(prefix(spaceCounter), "single-copy-epochs"...) }

// Membership is the part of the cluster map that cluster version 2 added.
type Membership struct {
	Inactive      []meta.InactiveServer
	DownAfter     uint64 // nanoseconds; 0: the default
	CompressAfter uint64 // see SetCompression
	// SingleCopyEpochs is the last placement epoch before copies went from 1 to 3.
	SingleCopyEpochs uint64
	CopiesRaised     uint64 // when that was, in Unix nanoseconds
}

// ReadMembership reads the states of servers and the cluster settings.
func ReadMembership(v kv.View) (m Membership, err error) {
	if m.DownAfter, err = loadCounter(v, keyDownAfter()); err != nil {
		return m, err
	}
	if m.CompressAfter, err = loadCounter(v, keyCompressAfter()); err != nil {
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

func (x *SetServerState) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	current, err := StateOf(tx, x.Server)
	switch {
	case err != nil || current == x.To:
		return nil, err
	case current == meta.ServerRemoved:
		return nil, RemovedError(x.Server)
	case current != x.From:
		return nil, errs.E("", errs.Stale, fmt.Sprintf("%s is %s, not %s", x.Server, current, x.From), nil)
	}
	isChunk, id := x.Server.Role == meta.ChunkServer, chunk.ServerID(x.Server.ID)
	if isChunk && current == meta.ServerActive {
		if err := checkCanLeave(tx, id); err != nil {
			return nil, err
		}
	}
	if x.To == meta.ServerActive {
		tx.Delete(keyServerState(x.Server))
	} else {
		store(tx, keyServerState(x.Server), x)
	}
	if isChunk && x.To == meta.ServerRemoved {
		tx.Delete(keyServer(id))
	}
	if isChunk && (current == meta.ServerActive || x.To == meta.ServerActive) {
		if err := newPlacement(tx); err != nil {
			return nil, err
		}
	}
	return nil, bumpMapVersion(tx)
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

func (x *SetPolicy) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	var cluster Cluster
	if _, err := load(tx, keyCluster(), &cluster); err != nil {
		return nil, err
	}
	if x.Groups > cluster.Groups {
		if l, err := Layout(tx); err != nil || l != nil {
			return nil, cmp.Or(err, error(errLayoutChanged))
		}
		cluster.Groups = x.Groups
		store(tx, keyCluster(), &cluster)
	}
	if x.Copies != 0 && x.Copies != cluster.Copies {
		if err := raiseCopies(tx, cluster, x.Copies); err != nil {
			return nil, err
		}
		storeCounter(tx, keyCopiesRaised(), uint64(st.Now))
	}
	if x.DownAfter != 0 {
		storeCounter(tx, keyDownAfter(), x.DownAfter)
	}
	return nil, bumpMapVersion(tx)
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
