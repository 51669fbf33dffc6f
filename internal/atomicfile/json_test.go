package atomicfile

import (
	"os"
	"path/filepath"
	"testing"

	"agentdrive/internal/errs"
)

func TestJSON(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file.json")
	var got struct{ N int }
	if err := ReadJSON("test", path, &got, "delete it"); !errs.Is(err, errs.NotExist) {
		t.Errorf("a missing file: %v", err)
	}
	if err := ReadJSON("test", dir, &got, "delete it"); !errs.Is(err, errs.IO) {
		t.Errorf("a directory: %v", err)
	}
	if err := WriteJSON(path, struct{ N int }{7}); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(path); string(text) != "{\n  \"N\": 7\n}\n" {
		t.Errorf("wrote %q: %v", text, err)
	}
	if err := ReadJSON("test", path, &got, "delete it"); err != nil || got.N != 7 {
		t.Errorf("read %+v: %v", got, err)
	}
	if err := Write(path, []byte("{")); err != nil {
		t.Fatal(err)
	}
	if err := ReadJSON("test", path, &got, "delete it"); !errs.Is(err, errs.Corrupt) || errs.HintOf(err) != "delete it" {
		t.Errorf("a damaged file: %v", err)
	}
}
