package cli

import (
	"os"
	"testing"

	"agentdrive/internal/errs"
)

func TestHopeFollowsTheTable(t *testing.T) {
	for code := range len(ExitMeanings) {
		kind, ok := Restartable(code)
		if !ok && ExitCode(errs.E("", kind, "", nil)) != code {
			t.Errorf("code %d becomes kind %v, which is code %d", code, kind, ExitCode(errs.E("", kind, "", nil)))
		}
	}
}

func TestExitCodes(t *testing.T) {
	for n := range 256 {
		k := errs.Kind(n)
		if _, ok := exitCodes[k]; ok != k.Known() {
			t.Errorf("kind %d (%v): in the table: %v", n, k, ok)
		}
	}
	for k, want := range map[errs.Kind]int{
		errs.Usage: 2, errs.NotExist: 3, errs.Exist: 4, errs.Busy: 4, errs.Unavailable: 5, errs.Timeout: 5, errs.Refused: 6, errs.IO: 1,
	} {
		if got := ExitCode(errs.E("x", k, "", nil)); got != want {
			t.Errorf("%v: %d, want %d", k, got, want)
		}
	}
	if ExitCode(nil) != 0 || ExitCode(os.ErrClosed) != 1 {
		t.Error("nil or unclassified error")
	}
}
