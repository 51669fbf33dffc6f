package outbound

import (
	"testing"

	"agentdrive/internal/errs"
)

// CheckURL only compares addresses with lists. Nothing is sent.
func TestGuardRefusesMetadataServices(t *testing.T) {
	for _, host := range []string{"169.254.169.254", "168.63.129.16", "168.63.129.16:32526", "[::ffff:168.63.129.16]"} {
		if err := (Guard{}).CheckURL("http://" + host); !errs.Is(err, errs.Invalid) {
			t.Errorf("%s: %v", host, err)
		}
	}
	if err := (Guard{}).CheckURL("http://168.63.129.17"); err != nil {
		t.Error(err)
	}
}
