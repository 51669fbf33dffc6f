package ownfork

import (
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

func TestParse(t *testing.T) {
	env := []node.Env{{Name: "AGENTDRIVE_FORK", Value: "a--b=/work/, a--b/sub=/sub,a--b@v1=/old"}}
	for length := 1; length < 60; length++ {
		s, err := Parse(strings.Repeat("x", length)+"-y", map[string]string{keepLabel: "2d"}, env)
		if err != nil {
			t.Fatal(err)
		}
		live, old := s.Mounts[0].Name, s.Mounts[2].Name
		want := []ForkMount{{live, "a--b", "/", "/work"}, {live, "a--b", "/sub", "/sub"}, {old, "a--b@v1", "/", "/old"}}
		if !slices.Equal(s.Mounts, want) || live == old || s.Keep != 48*time.Hour || object.CheckName("drive", live) != nil {
			t.Fatalf("%+v", s)
		}
	}
	if _, err := Parse("s", map[string]string{forkLabel: "other=/work"}, env); !errs.Is(err, errs.Invalid) {
		t.Errorf("a label that contradicts the variable: %v", err)
	}
	for _, bad := range [][2]string{
		{"a"}, {"a=work"}, {"a=/"}, {"=/w"}, {"A=/w"}, {"a@=/w"}, {"a=/w,b=/w/"}, {"a=/w b=/x"}, {"", "1h"}, {"a=/w", "soon"}, {"a=/w", "-1h"},
	} {
		if _, err := Parse("s", map[string]string{forkLabel: bad[0], keepLabel: bad[1]}, nil); !errs.Is(err, errs.Invalid) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestUpdated(t *testing.T) {
	s := Set{Mounts: []ForkMount{{"a-s-1", "a", "/", "/w"}}, Keep: time.Hour}
	for want, labels := range map[time.Duration]map[string]string{time.Hour: nil, 0: {keepLabel: "0"}, time.Minute: {forkLabel: "a=/w", keepLabel: "1m"}} {
		if got, err := s.Updated(labels, nil); err != nil || got.Keep != want || !slices.Equal(got.Mounts, s.Mounts) {
			t.Errorf("%v: %+v, %v", labels, got, err)
		}
	}
	if _, err := s.Updated(map[string]string{forkLabel: "b=/w"}, nil); !errs.Is(err, errs.Invalid) {
		t.Errorf("another fork: %v", err)
	}
}

func TestImageDefaults(t *testing.T) {
	image := []node.Env{{Name: "AGENTDRIVE_FORK", Value: "image=/w"}, {Name: "AGENTDRIVE_FORK_KEEP", Value: "1h"}}
	for want, labels := range map[string]map[string]string{"image": nil, "label": {forkLabel: "label=/w"}} {
		if s, err := Parse("s", labels, ImageDefaults(image, labels)); err != nil || s.Mounts[0].From != want || s.Keep != time.Hour {
			t.Errorf("%v: %+v, %v", labels, s, err)
		}
	}
}

func TestOverlay(t *testing.T) {
	labels := map[string]string{node.OverlayLabel: " a@v1/sub=/app/ ", node.OverlaySizeLabel: "2gib", node.OverlayCommitLabel: "True\r\n"}
	s, err := Parse("s", labels, []node.Env{{Name: "AGENTDRIVE_OVERLAY_KEEP", Value: "2d"}, {Name: "AGENTDRIVE_OVERLAY_WARM", Value: "1"}})
	want := Overlay{ForkMount: ForkMount{s.Overlay.Name, "a@v1", "/sub", "/app"}, SizeMiB: 2048, Warm: true, AtEnd: CommitAll, Keep: 48 * time.Hour}
	if err != nil || s.Overlay != want || !strings.HasPrefix(want.Name, "a-s-") {
		t.Fatalf("%+v, %v", s, err)
	}
	labels[node.OverlayCommitLabel], want.AtEnd = "false", ""
	if got, err := s.Updated(labels, nil); err != nil || got.Overlay != want {
		t.Errorf("%+v, %v", got, err)
	}
	for label, value := range map[string]string{node.OverlayLabel: "b=/app", node.OverlaySizeLabel: "1GiB"} {
		if _, err := s.Updated(map[string]string{label: value}, nil); !errs.Is(err, errs.Invalid) {
			t.Errorf("a change of %s: %v", label, err)
		}
	}
	for _, bad := range [][2]string{
		{node.OverlayLabel, ""}, {node.OverlayLabel, "a"}, {node.OverlayLabel, "a=/a,b=/b"}, {node.OverlayLabel, "a=/etc"}, {node.OverlayLabel, "a=/app:ro"},
		{node.OverlaySizeLabel, "100"},
		{node.OverlayWarmLabel, "hot"}, {node.OverlayCommitLabel, "my-fork"}, {node.OverlayKeepLabel, "soon"}, {forkLabel, "b=/work"},
	} {
		labels := map[string]string{node.OverlayLabel: "a=/work/app", node.OverlayWarmLabel: "true"}
		labels[bad[0]] = bad[1]
		if _, err := Parse("s", labels, nil); !errs.Is(err, errs.Invalid) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}
