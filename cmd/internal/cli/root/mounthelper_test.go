package root

import (
	"maps"
	"strings"
	"testing"
)

func TestMountOptions(t *testing.T) {
	set, noexec, err := translateMountOptions("ro,Servers=1=a:1,2=b:2,[::1]:3,token_file=/t,allow_other=no,sync,noexec,noinotify,_netdev,x-systemd.requires=a", false)
	want := map[string]string{"read-only": "true", "servers": "1=a:1,2=b:2,[::1]:3", "token-file": "/t", "allow-other": "no", "strict": "true", "inotify": "false"}
	if err != nil || !noexec || !maps.Equal(set, want) {
		t.Errorf("got %v, noexec %v, %v", set, noexec, err)
	}
	for text, want := range map[string]string{
		"uid=5": "unknown", "foreground": "unknown", "ro,b:2": "unknown", "servers": "needs a value", "remount": "remounted", "suid": "nosuid",
	} {
		if _, _, err := translateMountOptions(text, false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
	if _, _, err := translateMountOptions("uid=5", true); err != nil {
		t.Errorf("sloppy: %v", err)
	}
}

func FuzzMountOptions(f *testing.F) {
	f.Add("rw,servers=a:1,b:2,token-file=/t")
	f.Fuzz(func(t *testing.T, text string) {
		if set, _, _ := translateMountOptions(text, true); set["foreground"]+set["ready-fd"] != "" {
			t.Errorf("%q sets %v", text, set)
		}
	})
}
