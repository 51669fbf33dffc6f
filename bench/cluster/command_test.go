package cluster

import (
	"strings"
	"testing"
	"time"
)

func TestExecUntilSilent(t *testing.T) {
	const worksThenHangs = "for step in $(seq 12); do echo $step; sleep 0.5; done; echo hanging; exec sleep 600"
	r := ExecUntilSilent(t.Context(), t.TempDir(), 5*time.Second, nil, "sh", "-c", worksThenHangs)
	if !strings.Contains(r.Stdout, "hanging") {
		t.Errorf("the program was cut off while it reported progress: %v", r)
	}
	if r.Code == 0 || !strings.Contains(r.Stderr, "cut off after 5s without output") {
		t.Errorf("the program was not cut off when it hung: %v", r)
	}
}
