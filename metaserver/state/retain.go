package state

import (
	"cmp"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// expireBatch bounds the files of one ExpireRetained.
const expireBatch = 128

// ExpireRetained deletes some of the files whose meta.XattrRetain has ended.
type ExpireRetained struct{}

// Wire codes nothing.
func (*ExpireRetained) Wire(*wire.Coder) {}

func (*ExpireRetained) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if m.version < meta.ClusterV3 {
		return nil, errs.E("", errs.Invalid, "retained files need cluster version 3", nil)
	}
	expired, listErr := tree.ExpiredRetentions(tx, st.Now, expireBatch)
	drives, err := GroupDrives(tx)
	err = cmp.Or(listErr, err)
	for _, d := range drives {
		for _, r := range expired {
			if err == nil && r.Layer == d.Layer && !d.ID.IsSnapshot() {
				err = d.Space().EndRetention(tx, st, r)
			}
		}
	}
	return nil, err
}
