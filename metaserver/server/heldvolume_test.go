package server

import (
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestEditVolumeKeepsOtherFields(t *testing.T) {
	const record = `{"future":1,"status":{"holder":{"future":2,"size":1},"rawWritten":true},"uid":"u"}`
	report := &meta.VolumeReport{Size: new(uint64(1<<63 + 1)), Failure: new(strings.Repeat("x", 2*maxReportText))}
	reported := `{"failure":"` + strings.Repeat("x", maxReportText) + `","future":2,"size":9223372036854775809}`
	for want, call := range map[string]meta.HeldVolumeCall{
		`{"future":1,"status":{"rawWritten":true},"uid":"u"}`:                           {Release: true},
		`{"future":1,"status":{"holder":` + reported + `,"rawWritten":true},"uid":"u"}`: {Report: report},
	} {
		if got, err := editVolume([]byte(record), &call); err != nil || string(got) != want {
			t.Errorf("got %s, %v; want %s", got, err, want)
		}
	}
}
