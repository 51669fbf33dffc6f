package incarnation

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/errs"
)

func TestStoreAndLoad(t *testing.T) {
	dir, id := t.TempDir(), New(time.Now())
	if got, err := Load(dir); err != nil || !got.IsZero() {
		t.Errorf("an empty directory has %v: %v", got, err)
	}
	if err := Store(dir, id); err != nil {
		t.Fatal(err)
	}
	if got, err := Load(dir); err != nil || got != id {
		t.Errorf("loaded %v, want %v: %v", got, id, err)
	}
	if err := os.WriteFile(filepath.Join(dir, fileName), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(dir); !errs.Is(err, errs.Corrupt) {
		t.Errorf("an empty file: %v", err)
	}
}

func TestMismatchBlamesTheNewerSide(t *testing.T) {
	older, newer := New(time.Unix(1e9, 0)), New(time.Unix(2e9, 0))
	for _, cluster := range []ID{newer, {}} {
		if err := Mismatch("chunkserver-1", older, cluster); errs.HintOf(err) != HintEmptyMetadata {
			t.Errorf("%v: %s", err, errs.HintOf(err))
		}
	}
	if hint := errs.HintOf(Mismatch("chunkserver-1", newer, older)); !strings.Contains(hint, "original directory") {
		t.Error(hint)
	}
}

func FuzzUnmarshalText(f *testing.F) {
	f.Add(New(time.Unix(1e9, 0)).String())
	f.Fuzz(func(t *testing.T, text string) {
		var id ID
		if id.UnmarshalText([]byte(text)) == nil && id.String() != strings.ToLower(text) {
			t.Errorf("%q decodes to %v", text, id)
		}
	})
}
