package meta

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
	"agentdrive/internal/wire/wiretest"
)

func TestEverySettingIsListed(t *testing.T) {
	var s Settings
	listed := map[uintptr]Setting{}
	for _, setting := range s.List() {
		field := reflect.ValueOf(setting.Value)
		if interval, ok := setting.Value.(IntervalSetting); ok {
			field = reflect.ValueOf(interval.Field)
		}
		listed[field.Pointer()] = setting
		if found, _ := s.Find(setting.Name); found.Value != setting.Value || setting.Help == "" || setting.Gate < GateSettings && len(listed) > 2 {
			t.Errorf("%s needs a name of its own, a help text, and a gate that is not before GateSettings", setting.Name)
		}
	}
	for field, value := range reflect.ValueOf(&s).Elem().Fields() {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		if setting, ok := listed[value.Addr().Pointer()]; !ok || setting.JSON != name || options != "omitempty" {
			t.Errorf("Settings.%s needs the tag omitempty, and a row in Settings.List with its JSON name", field.Name)
		}
	}
}

func TestUnknownSettingIsRefused(t *testing.T) {
	if _, err := (&SettingsChange{Names: []string{"shared-pages", "newer"}}).Changed(); !errs.Is(err, errs.Version) {
		t.Errorf("got %v", err)
	}
}

func TestSecondsInJSON(t *testing.T) {
	for text, valid := range map[string]bool{"0": true, "9223372036": true, "9223372037": false, "-1": false, "1.5": false, `"1h"`: false} {
		var s Seconds
		err := json.Unmarshal([]byte(text), &s)
		if again, _ := json.Marshal(s); (err == nil) != valid || valid && string(again) != text {
			t.Errorf("%s gives %s, %v", text, again, err)
		}
	}
}

func FuzzSettings(f *testing.F) {
	f.Add(uint16(0), wire.Marshal(nil, 1, &SettingsChange{Names: []string{"shared-pages", "pack-after"}}))
	wiretest.Fuzz(f, 1, new(SettingsChange), new(BoolSetting), new(CountSetting), new(SizeSetting), new(TextSetting))
}
