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
	if m.version < meta.GateRetainedFiles {
		return nil, errs.E("", errs.Invalid, "retained files need cluster version 3", nil)
	}
	_, err := endRetentions(tx, st, st.Now)
	return nil, err
}

// endRetentions ends some of the retentions that expire before a time, and returns their number.
func endRetentions(tx kv.Tx, st tree.Stamp, before int64) (ended int, _ error) {
	expired, listErr := tree.ExpiredRetentions(tx, before, expireBatch)
	drives, err := GroupDrives(tx)
	err = cmp.Or(listErr, err)
	for _, d := range drives {
		for _, r := range expired {
			if err == nil && r.Layer == d.Layer && !d.ID.IsSnapshot() {
				err = d.Space().EndRetention(tx, st, r)
				ended++
			}
		}
	}
	return ended, err
}
