package qemu

import (
	"slices"
	"testing"
)

func TestChooseMachine(t *testing.T) {
	const later = `Supported machines are:
q35                  Standard PC (Q35 + ICH9, 2009) (alias of pc-q35-14.0)
pc-q35-14.0          Standard PC (Q35 + ICH9, 2009)
`
	for list, want := range map[string]string{
		later: "pc-q35-14.0", later + "pc-q35-7.2           Standard PC (Q35 + ICH9, 2009) (deprecated)\n": "pc-q35-7.2", "none  empty machine\n": "",
	} {
		if got, err := chooseMachine(list); got != want || (err != nil) != (want == "") {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
}

func TestProcessorLacks(t *testing.T) {
	now := Processor{"GenuineIntel", map[string]bool{"sse2": true, "avx": false, "avx2": false, "new": true}}
	for _, c := range []struct {
		old  Processor
		want []string
	}{
		{Processor{}, nil},
		{Processor{"GenuineIntel", map[string]bool{"sse2": true, "avx": false, "forgotten": true}}, nil},
		{Processor{"GenuineIntel", map[string]bool{"sse2": true, "avx": true, "avx2": true}}, []string{"avx", "avx2"}},
		{Processor{"AuthenticAMD", now.Features}, []string{"the vendor AuthenticAMD"}},
	} {
		if got := now.Lacks(c.old); !slices.Equal(got, c.want) {
			t.Errorf("%v: got %q, want %q", c.old, got, c.want)
		}
	}
}

func TestSoftDependencies(t *testing.T) {
	info := []byte("softdep=pre: crypto-crc32c unknown\x00license=GPL\x00depends=jbd2,crc16\x00")
	got := dependencies(info, map[string]string{"crc32c_generic": "crc32c_generic.ko"})
	if want := []string{"crc32c_generic", "jbd2", "crc16"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
