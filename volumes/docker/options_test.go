package docker

import (
	"regexp"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

var anonymous = strings.Repeat("0a", 32)

func TestOptions(t *testing.T) {
	for text, want := range map[string]Options{
		"drive=a":                                {Drive: "a", Path: "/"},
		"DRIVE=a DrivePath=src/ RO":              {Drive: "a", Path: "/src", Mode: meta.ReadOnly},
		"drive=a@v1 path=":                       {Drive: "a@v1", Path: "/", Mode: meta.ReadOnly},
		"drive=a read-only append-only":          {Drive: "a", Path: "/", Mode: meta.ReadOnly},
		"drive=a ro=False append-only=TRUE":      {Drive: "a", Path: "/", Mode: meta.AppendOnly},
		"fork=a@v1 keep uid=0 gid=7 acl":         {Fork: "a@v1", Path: "/", Keep: true, GID: 7, ACL: true},
		"fork=a keep=false uid=1000 noinotify=1": {Fork: "a", Path: "/", UID: 1000, NoInotify: true},
	} {
		if got, err := parseOptions("v", volume("v", text).Opts); err != nil || got != want {
			t.Errorf("%s: got %+v, %v; want %+v", text, got, err, want)
		}
	}
}

func TestRefusedOptionsNameTheFix(t *testing.T) {
	hidden := meta.HiddenDrive(strings.Repeat("a", meta.HiddenDriveIDLen))
	for text, want := range map[string]string{
		"":                           "-o fork=DRIVE",
		"drive=a size=1G":            "the options are",
		"drive=a fork=b":             "use drive to share",
		"drive=a keep=false":         "remove it",
		"drive=a ro read-only":       "remove ro",
		"drive=a path=/a/../..":      "without ..",
		"drive=a acl=maybe":          "true or false",
		"drive=a uid=node":           "uid=1000",
		"drive=a gid=4294967295":     "gid=1000",
		"drive=a@v1 read-only=false": "fork=a@v1",
		"drive=a@v1 append-only":     "fork=a@v1",
		"drive=a/src":                "letters",
		"drive=" + hidden:            "drive list",
		"fork=a":                     "keep=true",
	} {
		if _, err := parseOptions(anonymous, volume("", text).Opts); !strings.Contains(errs.HintOf(err), want) {
			t.Errorf("%q: got %v with the hint %q, want %q", text, err, errs.HintOf(err), want)
		}
	}
}

func TestForkNames(t *testing.T) {
	for volume, want := range map[string]string{
		"try-1":                  "try-1",
		"Try.1":                  "try-1-[a-z2-7]{6}",
		"review_work_":           "review-work-[a-z2-7]{6}",
		"other--work":            "other-work-[a-z2-7]{6}",
		anonymous:                "project-0a0a0a0a0a0a-[a-z2-7]{6}",
		strings.Repeat("x_", 99): "(x-)+[a-z2-7]{6}",
	} {
		got := forkName(volume, "project@v1")
		if !regexp.MustCompile("^"+want+"$").MatchString(got) || meta.CheckDriveName(got) != nil {
			t.Errorf("%s: got %s, want %s", volume, got, want)
		}
	}
}
