//go:build linux

package planeflags

import (
	"strings"
	"testing"

	"agentdrive/internal/errs"
)

func TestVMOptionsNameTheBadFlag(t *testing.T) {
	for flag, o := range map[string]vmOptions{
		"--vm-accelerator":  {"", "xen", "10m", ""},
		"--vm-kernel":       {"boot/vmlinuz", "kvm", "10m", ""},
		"--hibernate-after": {"", "kvm", "0s", ""},
		"--vm-cpu":          {"", "software", "10m", "Haswell-v4"},
	} {
		if _, err := o.read(); !errs.Is(err, errs.Usage) || !strings.Contains(err.Error(), flag) {
			t.Errorf("%+v: %v", o, err)
		}
	}
}
