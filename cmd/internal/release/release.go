// Package release names the release that this source tree is, or will become.
// The Makefile and scripts/package read the same file, NUMBER.
package release

import (
	_ "embed"
	"runtime/debug"
	"strings"
)

//go:embed NUMBER
var number string

// Version returns the release's number, followed by the commit if the Go
// toolchain has recorded it, as in "0.6.0-dev+99c2cac2".
func Version() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		return version(info.Settings)
	}
	return version(nil)
}

func version(settings []debug.BuildSetting) string {
	var commit, dirty string
	for _, s := range settings {
		switch {
		case s.Key == "vcs.revision":
			commit = "+" + s.Value[:min(8, len(s.Value))]
		case s.Key == "vcs.modified" && s.Value == "true":
			dirty = "-dirty"
		}
	}
	return strings.TrimSpace(number) + commit + dirty
}
