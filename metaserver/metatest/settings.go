package metatest

import (
	"time"

	"agentdrive/metaserver/meta"
)

// ChangeAllSettings returns a change that gives each setting another value than its default.
func ChangeAllSettings() (change meta.SettingsChange) {
	for _, s := range change.To.List() {
		change.Names = append(change.Names, s.Name)
		switch v := s.Value.(type) {
		case *meta.BoolSetting:
			*v = true
		case *meta.CountSetting:
			*v = 7
		case *meta.SizeSetting:
			*v = 7 << 20
		case *meta.TextSetting:
			*v = "seven"
		case meta.IntervalSetting:
			*v.Field = new(meta.Seconds(7 * time.Hour))
		}
	}
	return change
}
