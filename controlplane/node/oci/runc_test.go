package oci

import "testing"

func TestWhichRuncReadsIDs(t *testing.T) {
	for output, want := range map[string]bool{
		"runc version 1.1.5+ds1\ncommit: 1": false, "runc version 1.1.15+ds1\n": true, "runc version 1.4.1\n": true, "crun version 1.21.0": false, "": false,
	} {
		if got := readsIDs(output); got != want {
			t.Errorf("%q: got %v", output, got)
		}
	}
}
