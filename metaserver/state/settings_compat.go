package state

import (
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Before meta.GateSettings, each setting had its own command and key. The keys are still in use.
var earlierSettingKeys = map[string]string{"pack-after": "packing", "shared-pages": "shared-pages"}

// SetPacking is a SetSettings for meta.Settings.PackAfter.
type SetPacking struct {
	Drive meta.DriveID
	After int64 // nanoseconds; 0 = never
}

// Wire codes the fields in order.
func (x *SetPacking) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.I64(&x.After)
}

func (x *SetPacking) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	change := meta.SettingsChange{Names: []string{"pack-after"}, To: meta.Settings{PackAfter: new(meta.Seconds(x.After))}}
	return (&SetSettings{x.Drive, change}).apply(m, tx, st)
}

// PackAges returns SetPacking.After for the drives that have set it.
func PackAges(v kv.View) (map[meta.DriveID]*int64, error) {
	ages := map[meta.DriveID]*int64{}
	return ages, scanRecords(v, keySettings("pack-after"), func(r *SetPacking) bool { // it has the layout of the settingRecord
		ages[r.Drive] = &r.After
		return true
	})
}

// SetSharedPages is a SetSettings for meta.Settings.SharedPages.
type SetSharedPages struct {
	Drive meta.DriveID
	On    bool
}

// Wire codes the fields in order.
func (x *SetSharedPages) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.Bool(&x.On)
}

func (x *SetSharedPages) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	change := meta.SettingsChange{Names: []string{"shared-pages"}, To: meta.Settings{SharedPages: x.On}}
	return (&SetSettings{x.Drive, change}).apply(m, tx, st)
}
