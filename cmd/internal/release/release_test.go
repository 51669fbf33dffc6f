package release

import (
	"os"
	"regexp"
	"runtime/debug"
	"strings"
	"testing"
)

func TestVersion(t *testing.T) {
	plain := version(nil)
	if !regexp.MustCompile(`^\d+\.\d+\.\d+(-dev)?$`).MatchString(plain) {
		t.Fatalf("NUMBER has %q, but scripts/package needs X.Y.Z or X.Y.Z-dev", plain)
	}
	for modified, suffix := range map[string]string{"false": "+01234567", "true": "+01234567-dirty"} {
		got := version([]debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef"}, {Key: "vcs.modified", Value: modified}})
		if got != plain+suffix {
			t.Errorf("got %q, want %q", got, plain+suffix)
		}
	}
}

func TestChartHasTheNumber(t *testing.T) {
	const path = "../../../scripts/chart/Chart.yaml"
	chart, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if want := "\nversion: " + version(nil) + "\n"; !strings.Contains(string(chart), want) {
		t.Errorf("%s needs the line %q", path, want)
	}
}
