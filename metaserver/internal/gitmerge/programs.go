package gitmerge

import (
	"regexp"
	"strings"
)

// Git gains ways to run programs with each release, so this file lists what is known to be harmless.
// Everything else counts as able to run a program: hooks, info/attributes, the steps of an unfinished
// rebase, and settings such as core.fsmonitor, an alias or an include.

var (
	dataFiles = regexp.MustCompile(`(?s)^([A-Z_]*(HEAD|MSG)|MERGE_MODE|index|sharedindex\.\w+|packed-refs|shallow|description|gitdir|locked|` +
		`info/(exclude|sparse-checkout)|hooks/[^/]+\.sample|(objects|lfs|refs|reftable|logs|rr-cache)/.*)$`)

	harmlessKeys = regexp.MustCompile(`(?i)^(core\.(repositoryformatversion|filemode|bare|logallrefupdates|ignorecase|precomposeunicode|symlinks|autocrlf|eol|sparsecheckout(cone)?)|` +
		`user\.(name|email)|branch\.(remote|pushremote|merge|rebase|vscode-merge-base)|remote\.(url|pushurl|fetch|push|tagopt|mirror)|submodule\.(url|active)|` +
		`pull\.(rebase|ff)|push\.(default|autosetupremote)|init\.defaultbranch|index\.sparse|extensions\.(objectformat|refstorage|worktreeconfig)|lfs\.repositoryformatversion)$`)

	plainHeader = regexp.MustCompile(`^\[(\w+)( "[^"\\]*")?\]$`)
	// A URL such as ext::COMMAND or foo://HOST names a program. Quotes and backslashes could disguise such a URL.
	oddValue     = regexp.MustCompile(`["\\]|::|://`)
	builtInProto = regexp.MustCompile(`^(https?|ssh|git|file)://`)
)

// IsData reports whether a regular file at this path of a git directory cannot make git run a program, whatever its content.
func IsData(p string) bool {
	role := roleOf(p)
	return role == cache || role == lock || dataFiles.MatchString(p)
}

// IsConfig reports whether a path of a git directory is a file of settings.
func IsConfig(p string) bool { return p == "config" || p == sparseSettings }

// ProgramSettings returns the lines of a config file that are not known to be harmless, each with its section.
// After a line that git might read differently, such as a continued line, it returns all the remaining text.
func ProgramSettings(config string) (settings []string) {
	var header, section string
	for rest := config; rest != ""; {
		line, next, _ := strings.Cut(rest, "\n")
		line = strings.TrimSpace(line)
		key, value, _ := strings.Cut(line, "=")
		switch m := plainHeader.FindStringSubmatch(line); {
		case m != nil:
			header, section = line, m[1]
		case line == "" || line[0] == '#' || line[0] == ';':
		case line[0] == '[' || strings.HasSuffix(line, `\`):
			return append(settings, header+rest)
		case !harmlessKeys.MatchString(section + "." + strings.TrimSpace(key)), oddValue.MatchString(builtInProto.ReplaceAllString(strings.TrimSpace(value), "")):
			settings = append(settings, header+line)
		}
		rest = next
	}
	return settings
}
