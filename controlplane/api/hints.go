package api

import (
	"regexp"
	"strings"
)

// The storage servers write their hints for the command line, and cannot know who has called them. Some of
// those texts are also part of the replicated state, and so cannot change. A caller of the API may have
// no command line, so the hints are translated here.

// apiCalls has the request that does what a command does.
var apiCalls = []struct {
	command *regexp.Regexp
	request string
}{
	{command(`drive set \S+ --history (\w+)`), `PUT /v0/drives/NAME/retention with {"keep": "$1"}`},
	{regexp.MustCompile("`agentdrive drive set [^\\s`]+`"), "spec.size in PUT /v0/drives/NAME"},
	{command(`drive (log)`), "GET /v0/drives/NAME/$1"},
	{command(`drive (fork)`), "POST /v0/drives/NAME/$1"},
	{command(`drive delete`), "DELETE /v0/drives/NAME"},
	{command(`drive (snapshots) [\w-]+`), "GET /v0/drives/NAME/$1"},
	{command(`volume list`), "GET /v0/volumes"},
	{command(`volume template list`), "GET /v0/volume_templates"},
	{command(`volume snapshots [\w-]+`), "GET /v0/volumes/NAME/snapshots"},
	{command(`volume rollback \S+ --at ([\w.-]+)`), "POST /v0/volumes/NAME/snapshots/$1/restore"},
}

// command matches a command that is in backquotes, or ends the hint.
func command(words string) *regexp.Regexp {
	return regexp.MustCompile("`?agentdrive " + words + "(?:`|$)")
}

// apiFields has the field or parameter of a request that does what a flag does.
var apiFields = strings.NewReplacer(
	"--force (force=true in the API)", "force=true", "--force", "force=true", "--whole-files", "wholeFiles=true", "--markers", "markers=true",
	"--since", "since", "--until", "until", "--path", "path", "--ours", "ours", "--theirs", "theirs", "--exclude", "exclude", "--snapshot-keep", "keep", "--snapshot-every", "every",
)

var commandOrFlag = regexp.MustCompile(`agentdrive [a-z]|(^| )--[a-z]`)

// hintForAPI rewrites a hint in terms of requests. What no request can do is marked as the operator's task.
func hintForAPI(hint string) string {
	translated := hint
	for _, call := range apiCalls {
		translated = call.command.ReplaceAllString(translated, call.request)
	}
	if translated = apiFields.Replace(translated); !commandOrFlag.MatchString(translated) {
		return translated
	} else if strings.Contains(hint, "operator") || strings.Contains(hint, "administrator") {
		return hint
	}
	return "for the cluster's operator: " + hint
}
