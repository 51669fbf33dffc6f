package server

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestFormatIsChecked(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	for range 2 {
		if err := checkFormat(dir); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(filepath.Join(dir, groupDir(0)), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := checkFormat(dir); err != nil {
		t.Fatalf("its own directory: %v", err)
	}
	name := filepath.Join(dir, formatFile)
	for content, want := range map[string]errs.Kind{"99\n": errs.Version, "1\n": errs.Version, "": errs.Corrupt, "two": errs.Corrupt} {
		if err := os.WriteFile(name, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := checkFormat(dir); !errs.Is(err, want) {
			t.Errorf("%q: %v, want %v", content, err, want)
		}
	}
	// A directory of the time before there was a format.
	if err := os.Remove(name); err != nil {
		t.Fatal(err)
	}
	if err := checkFormat(dir); !errs.Is(err, errs.Version) || errs.HintOf(err) == "" {
		t.Errorf("a directory without a format: %v", err)
	}
	if _, err := os.Stat(name); !os.IsNotExist(err) {
		t.Errorf("the check marked a foreign directory: %v", err)
	}
}

func TestGroupsAreNotLeftBehind(t *testing.T) {
	dir := t.TempDir()
	if err := checkGroups(filepath.Join(dir, "none"), 3); err != nil {
		t.Fatalf("a directory that is not there: %v", err)
	}
	if err := checkGroups(dir, 3); err != nil {
		t.Fatalf("an empty directory: %v", err)
	}
	for id := range uint32(3) {
		if err := os.Mkdir(filepath.Join(dir, groupDir(id)), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range []uint32{2, 3} { // 3: a first start that was cut short
		if err := checkGroups(dir, n); err != nil {
			t.Fatalf("%d groups on a directory of 2: %v", n, err)
		}
	}
	if err := checkGroups(dir, 1); !errs.Is(err, errs.Refused) || errs.HintOf(err) == "" {
		t.Errorf("1 group on a directory of 2: %v", err)
	}
}

func TestFormatOnlyRises(t *testing.T) {
	path := t.TempDir()
	if err := errors.Join(checkFormat(path), (&dataDir{path: path}).markPlaced()); err != nil {
		t.Fatal(err)
	}
	if !isPlaced(path) || must(readFormat(path)) != formatOf(meta.ClusterV3) {
		t.Fatalf("placed: %v, in format %d", isPlaced(path), must(readFormat(path)))
	}
	restarted := &dataDir{path: path}
	for _, step := range []struct{ mark, want meta.ClusterVersion }{{meta.ClusterV2, meta.ClusterV3}, {meta.ClusterV4, meta.ClusterV4}} {
		if err := restarted.markVersion(step.mark); err != nil || must(readFormat(path)) != formatOf(step.want) {
			t.Errorf("after marking version %d: format %d, %v", step.mark, must(readFormat(path)), err)
		}
	}
}
