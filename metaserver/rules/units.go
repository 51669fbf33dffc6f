package rules

import "agentdrive/metaserver/internal/fileunit"

// MayMarkUnit reports whether a name can make the directories beside it, or below those, parts of a git
// directory, a database or a listed unit. The filters of a merge do not leave out such a part alone.
func MayMarkUnit(name string) bool {
	return name == "HEAD" || name == fileunit.RulesFile || fileunit.IsMarker(name)
}
