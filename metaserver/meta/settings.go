package meta

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// CallSetSettings takes a SettingsCall to the leader of the group, and returns Empty. It needs GateSettings.
const CallSetSettings = "SetSettings"

// Settings are the settings of a drive whose change needs no other work, unlike that of a quota or a rate
// limit. A fork starts with those of its parent. The zero value of each field is its default.
type Settings struct {
	PackAfter   *Seconds `json:"pack_after_seconds,omitempty" doc:"The age at which small files are packed into blocks; 0 is never, and the default is a day"`
	SharedPages bool     `json:"shared_pages,omitempty" doc:"Writable mounts and forks share the pages of large files"`
}

// List describes each field of s. The state machine, the command line and the REST API are built from this list.
func (s *Settings) List() []Setting {
	return []Setting{
		{
			Name: "pack-after", JSON: "pack_after_seconds", Value: IntervalSetting{&s.PackAfter}, Gate: GatePacking, NeedsClusterKey: true,
			Help: "move files of up to 4 KiB from the metadata into blocks this long after their last change (initially 1d); none to stop",
		},
		{
			Name: "shared-pages", JSON: "shared_pages", Value: (*BoolSetting)(&s.SharedPages), Gate: GateSharedPages,
			Help: "keep one copy of a large file in memory for the sandboxes of a host, also across later forks; such a file cannot be written in place while it is being read; =false to stop",
		},
	}
}

// Setting describes one field of a Settings.
type Setting struct {
	Name  string // of its flag. The name is also stored, so it never changes
	JSON  string // as in the field's tag
	Help  string // of its flag
	Value SettingValue
	Gate  ClusterVersion
	// NeedsClusterKey is for a setting of the operator, which an API key can read but not change.
	NeedsClusterKey bool
}

// Find returns the setting with a name.
func (s *Settings) Find(name string) (Setting, error) {
	for _, setting := range s.List() {
		if setting.Name == name {
			return setting, nil
		}
	}
	return Setting{}, errs.E("", errs.Version, fmt.Sprintf("a drive has no setting %.60q in this version", name), nil).
		WithHint("upgrade the metadata servers and the control plane")
}

// Differing returns the settings of s that have another value in other.
func (s *Settings) Differing(other Settings) (differing []Setting) {
	theirs := other.List()
	for i, own := range s.List() {
		if !bytes.Equal(wire.Marshal(nil, 1, own.Value), wire.Marshal(nil, 1, theirs[i].Value)) {
			differing = append(differing, own)
		}
	}
	return differing
}

// SettingsChange sets the named settings to their values in To. The others stay.
type SettingsChange struct {
	Names []string
	To    Settings
}

// Changed returns the named settings, in the order of Settings.List.
func (x *SettingsChange) Changed() ([]Setting, error) {
	for _, name := range x.Names {
		if _, err := x.To.Find(name); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(x.To.List(), func(s Setting) bool { return !slices.Contains(x.Names, s.Name) }), nil
}

// Wire codes each name with its value.
func (x *SettingsChange) Wire(c *wire.Coder) {
	wire.List(c, &x.Names, func(c *wire.Coder, name *string) {
		c.String(name)
		setting, err := x.To.Find(*name)
		if err != nil || c.Decoding() && slices.Contains(x.Names[:len(x.Names)-1], *name) {
			c.Fail("unknown or repeated setting %.60q", *name)
			return
		}
		setting.Value.Wire(c)
	})
}

// SettingsCall changes a drive's Settings.
type SettingsCall struct {
	Group uint32
	Drive DriveID
	SettingsChange
}

// SettingValue points to a field of a Settings. It has one of the types below.
type SettingValue interface {
	wire.Message
	// IsDefault reports whether the field is zero. Such a value is not stored.
	IsDefault() bool
}

// The types of settings.
type (
	BoolSetting     bool
	CountSetting    uint64
	SizeSetting     uint64 // bytes
	TextSetting     string
	IntervalSetting struct{ Field **Seconds } // a pointer, so that "never" can differ from the default
)

// IsDefault implements SettingValue.
func (v *BoolSetting) IsDefault() bool { return !bool(*v) }

// IsDefault implements SettingValue.
func (v *CountSetting) IsDefault() bool { return *v == 0 }

// IsDefault implements SettingValue.
func (v *SizeSetting) IsDefault() bool { return *v == 0 }

// IsDefault implements SettingValue.
func (v *TextSetting) IsDefault() bool { return *v == "" }

// IsDefault implements SettingValue.
func (v IntervalSetting) IsDefault() bool { return *v.Field == nil }

// Wire codes the value.
func (v *BoolSetting) Wire(c *wire.Coder) { c.Bool((*bool)(v)) }

// Wire codes the value.
func (v *CountSetting) Wire(c *wire.Coder) { wire.Uint(c, v) }

// Wire codes the value.
func (v *SizeSetting) Wire(c *wire.Coder) { wire.Uint(c, v) }

// Wire codes the value.
func (v *TextSetting) Wire(c *wire.Coder) { c.String((*string)(v)) }

// Wire codes the nanoseconds, or -1 for the default.
func (v IntervalSetting) Wire(c *wire.Coder) {
	n := int64(-1)
	if *v.Field != nil {
		n = int64(**v.Field)
	}
	c.I64(&n)
	if c.Decoding() && n != -1 {
		*v.Field = new(Seconds(n))
	}
}

// Seconds is a duration that JSON shows in whole seconds.
type Seconds time.Duration

// MarshalJSON implements json.Marshaler.
func (s Seconds) MarshalJSON() ([]byte, error) { return json.Marshal(time.Duration(s) / time.Second) }

// UnmarshalJSON implements json.Unmarshaler.
func (s *Seconds) UnmarshalJSON(text []byte) error {
	const most = math.MaxInt64 / uint64(time.Second)
	var n uint64
	if err := json.Unmarshal(text, &n); err != nil || n > most {
		return errs.Invalidf("%.40s is not a number of seconds from 0 to %d", text, most)
	}
	*s = Seconds(time.Duration(n) * time.Second)
	return nil
}
