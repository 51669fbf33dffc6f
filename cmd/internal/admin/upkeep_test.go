package admin

import (
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

func TestColdDataWithoutAPolicyIsShown(t *testing.T) {
	got := NewTiers(&meta.TierUse{Counted: true, S3: 8 << 20, Buckets: []string{"s3://tier/p"}})
	if got == nil || got.S3Bytes != 8<<20 || !slices.Equal(got.Buckets, []string{"s3://tier/p"}) {
		t.Errorf("got %+v", got)
	}
	if got := NewTiers(&meta.TierUse{Counted: true, Replicated: 1}); got != nil {
		t.Errorf("a drive with only copies: %+v", got)
	}
}

func TestUnfinishedOperationsOfVolumes(t *testing.T) {
	began := time.Now()
	volume := func(name, phase string, status volumes.Status) *volumes.Volume {
		return &volumes.Volume{Ref: volumes.Ref{Workspace: "w", Name: name}, UID: name, Phase: phase, Status: status, Meta: volumes.Meta{UpdatedAt: began}}
	}
	all := []*volumes.Volume{
		volume("idle", volumes.PhaseReady, volumes.Status{}),
		volume("filling", volumes.PhaseCreating, volumes.Status{}),
		volume("going", volumes.PhaseDeleting, volumes.Status{}),
		volume("back", volumes.PhaseReady, volumes.Status{RollingBack: "s", Holder: &volumes.Holder{Since: began}}),
	}
	reports := volumes.Reports{"filling": {Session: 1}}
	var early, late Status
	early.addVolumes(all, reports, began.Add(time.Second))
	if len(early.Operations) != 3 || len(early.Problems) != 0 {
		t.Errorf("after a second: %+v, %+v", early.Operations, early.Problems)
	}
	late.addVolumes(all, reports, began.Add(time.Hour))
	if len(late.Problems) != 2 || len(late.Holdings) != 0 ||
		!strings.Contains(late.Problems[0].Remedy, "volume delete going") || !strings.Contains(late.Problems[1].Remedy, "volume rollback back --at s") {
		t.Errorf("after an hour: %+v, %+v", late.Problems, late.Holdings)
	}
}
