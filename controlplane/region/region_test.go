package region

import (
	"strings"
	"testing"

	"agentdrive/internal/errs"
)

func TestRegions(t *testing.T) {
	r, err := Parse("local=us-was-1=us-pdx-1, lab")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"": "local", "local": "local", "us-was-1": "us-was-1", "lab": "lab"} {
		if got, err := r.Choose(name); err != nil || got != want {
			t.Errorf("Choose(%q) = %q, %v", name, got, err)
		}
	}
	_, err = r.Choose("eu-lon-1")
	if !errs.Is(err, errs.Invalid) || !strings.Contains(err.Error(), "local, us-was-1, us-pdx-1, lab") {
		t.Errorf("an unknown region: %v", err)
	}
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{"local", "us-pdx-1", true},
		{"us-was-1", "us-was-1", true},
		{"local", "lab", false},
		{"gone", "gone", true},
		{"gone", "local", false},
		{"gone", "left", false},
	} {
		if got := r.Same(c.a, c.b); got != c.want {
			t.Errorf("Same(%q, %q) = %v", c.a, c.b, got)
		}
	}
}

func TestParseRefuses(t *testing.T) {
	for _, text := range []string{"", "Local", "a,,b", "a b", "a=a", "a,b=a", "-a", "a=", "a/b"} {
		if _, err := Parse(text); !errs.Is(err, errs.Usage) {
			t.Errorf("Parse(%q): %v", text, err)
		}
	}
}
