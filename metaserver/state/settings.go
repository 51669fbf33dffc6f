package state

import (
	"cmp"
	"encoding/binary"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// SetSettings is a meta.SettingsCall. Idempotent.
type SetSettings struct {
	Drive meta.DriveID
	meta.SettingsChange
}

// Wire codes the fields in order.
func (x *SetSettings) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	x.SettingsChange.Wire(c)
}

func (x *SetSettings) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	_, driveErr := LiveDrive(tx, x.Drive)
	changed, err := x.Changed()
	if err := cmp.Or(driveErr, err); err != nil {
		return nil, err
	}
	for _, s := range changed {
		storeSetting(tx, x.Drive, s)
	}
	return nil, nil
}

// settingRecord is one setting of one drive, if it differs from the default.
type settingRecord struct {
	drive meta.DriveID
	value meta.SettingValue
}

// Wire codes the fields in order.
func (x *settingRecord) Wire(c *wire.Coder) {
	wire.Uint(c, &x.drive)
	x.value.Wire(c)
}

// keySettings starts the keys of one setting.
func keySettings(name string) []byte {
	return append(prefix(spaceCounter), cmp.Or(earlierSettingKeys[name], "setting/"+name+"/")...)
}

func keySetting(d meta.DriveID, name string) []byte {
	return binary.BigEndian.AppendUint64(keySettings(name), uint64(d))
}

func storeSetting(tx kv.Tx, d meta.DriveID, s meta.Setting) {
	if s.Value.IsDefault() {
		tx.Delete(keySetting(d, s.Name))
	} else {
		store(tx, keySetting(d, s.Name), &settingRecord{d, s.Value})
	}
}

// SettingsOf reads a drive's settings.
func SettingsOf(v kv.View, d meta.DriveID) (settings meta.Settings, _ error) {
	for _, s := range settings.List() {
		if _, err := load(v, keySetting(d, s.Name), &settingRecord{value: s.Value}); err != nil {
			return settings, err
		}
	}
	return settings, nil
}

// settingKeys returns the rows of driveKeys for the settings.
func settingKeys() (rows []driveKey) {
	for _, s := range new(meta.Settings).List() {
		inherit := func(tx kv.Tx, parent, fork meta.DriveID) error {
			setting, findErr := new(meta.Settings).Find(s.Name)
			ok, err := load(tx, keySetting(parent, s.Name), &settingRecord{value: setting.Value})
			if ok {
				storeSetting(tx, fork, setting)
			}
			return cmp.Or(findErr, err)
		}
		rows = append(rows, driveKey{after(keySettings(s.Name)), forksOnly(inherit), dropAll, movedPassive, restored})
	}
	return rows
}
