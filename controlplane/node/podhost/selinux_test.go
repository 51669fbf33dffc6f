package podhost

import (
	"os"
	"testing"
)

// Plain files stand for the kernel's attributes of the thread.
func TestFilesForPodsGetASharedLabel(t *testing.T) {
	for own, want := range map[string]string{
		"system_u:system_r:control_t:s0-s0:c0.c1023\x00": "system_u:object_r:data_t:s0",
		"system_u:system_r:spc_t:s0\x00":                 "system_u:object_r:container_file_t:s0",
		"unconfined\n":                                   "", // AppArmor
	} {
		attributes := t.TempDir()
		check(t, os.WriteFile(attributes+"/current", []byte(own), 0o600))
		check(t, os.WriteFile(attributes+"/fscreate", nil, 0o600))
		var label []byte
		check(t, createWithLabel(attributes, func() (err error) { label, err = os.ReadFile(attributes + "/fscreate"); return err }))
		if string(label) != want {
			t.Errorf("%q creates files as %q", own, label)
		}
	}
}
