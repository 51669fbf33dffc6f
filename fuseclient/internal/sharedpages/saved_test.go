//go:build linux

package sharedpages

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"
)

// A daemon reads the shares that release 0.6 has saved, so renaming a field would lose its value.
func TestSavedShareKeepsItsFields(t *testing.T) {
	data, err := json.Marshal(&share{})
	if err != nil {
		t.Fatal(err)
	}
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(data, &fields); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"ID", "Device", "Ino", "Content", "Key", "IDKey", "BackingID", "Live", "Locked", "Unmounted", "Version"} {
		if fields[name] == nil {
			t.Errorf("%s is not among the saved fields %q", name, slices.Sorted(maps.Keys(fields)))
		}
	}
}
