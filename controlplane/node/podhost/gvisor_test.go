package podhost

import (
	"fmt"
	"strings"
	"testing"
)

func TestCheckGofer(t *testing.T) {
	const good = "runsc-gofer --dcache=0 --overlay2=none --file-access=shared"
	for line, want := range map[string]string{
		good + " gofer id":     "<nil>",
		"runsc-gofer gofer id": "run with --overlay2=none --file-access=shared --dcache=0",
		"runsc-gofer --dcache=0 --overlay2=root:self --file-access=shared": "run with --overlay2=none",
		good + " --file-access-mounts=exclusive":                           "run with --file-access-mounts=shared",
	} {
		if got := fmt.Sprint(checkGofer(strings.Fields(line))); !strings.Contains(got, want) {
			t.Errorf("%s: %s", line, got)
		}
	}
}
