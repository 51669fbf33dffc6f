package state

import (
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// RaiseVersion commits a cluster version, which applies from the next entry on. A lower version
// than the current one is ignored.
type RaiseVersion struct {
	Version meta.ClusterVersion
}

// Wire codes the version. One that this program lacks does not decode.
func (x *RaiseVersion) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Version)
	if c.Decoding() && x.Version > meta.MaxClusterVersion {
		c.Fail("cluster version %d is newer than this program, which supports up to %d", x.Version, meta.MaxClusterVersion)
	}
}

func keyClusterVersion() []byte { return append(prefix(spaceCounter), "cluster-version"...) }

// ClusterVersion reads the version that the group has committed.
func ClusterVersion(v kv.View) (meta.ClusterVersion, error) {
	var stored RaiseVersion
	_, err := load(v, keyClusterVersion(), &stored)
	return max(stored.Version, meta.ClusterV1), err
}

func (x *RaiseVersion) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	current, err := ClusterVersion(tx)
	if err == nil && x.Version > current {
		store(tx, keyClusterVersion(), x)
	}
	return nil, err
}
