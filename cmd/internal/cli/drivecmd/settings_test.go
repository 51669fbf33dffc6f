package drivecmd

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metatest"
)

func TestEverySettingHasAFlag(t *testing.T) {
	want := metatest.ChangeAllSettings()
	var got meta.SettingsChange
	for i, flag := range settingFlags(&got) {
		if err := flag.To.Set(flag.Name, settingText(want.To.List()[i].Value)); err != nil {
			t.Error(err)
		}
	}
	if !slices.Equal(got.Names, want.Names) || len(got.To.Differing(want.To)) > 0 {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestEverySettingIsShown(t *testing.T) {
	settings := metatest.ChangeAllSettings().To
	drive := admin.Drive{Settings: settings, Family: new(admin.Family)}
	var text bytes.Buffer
	if err := printDrives(&cli.App{Stdout: &text}, []admin.Drive{drive}); err != nil {
		t.Fatal(err)
	}
	encoded, err := json.Marshal(drive)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range settings.List() {
		if !strings.Contains(text.String(), describeSetting(s)) || !bytes.Contains(encoded, []byte(`"`+s.JSON+`":`)) {
			t.Errorf("%s is missing in\n%s%s", s.Name, &text, encoded)
		}
	}
}

func TestChangedSettingIsShownEvenIfNotReported(t *testing.T) {
	got := describeSettings(meta.Settings{}, meta.SettingsChange{Names: []string{"shared-pages"}, To: meta.Settings{SharedPages: true}})
	if want := []string{"shared pages: all mounts in sandboxes"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
