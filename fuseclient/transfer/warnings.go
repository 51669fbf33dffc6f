package transfer

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/text/unicode/norm"

	"agentdrive/internal/datadir"
	"agentdrive/metaserver/meta"
)

// examples counts the paths that share a warning.
type examples struct {
	first string
	count int
}

func (x *examples) add(name string) { x.first, x.count = cmp.Or(x.first, name), x.count+1 }

// surprises are the paths that are handled as asked, but probably not as the user expects. Used only by the walk.
type surprises struct{ ignored, outside, decomposed, macConfig, dataDirs, keptDataDirs examples }

// inspect looks at a source's entry, which has the path name in the copy.
func (t *treeCopy) inspect(ctx context.Context, p *pair, name string, e entry) {
	if e.kind() == meta.ModeSymlink && (path.IsAbs(e.target) || !filepath.IsLocal(path.Join(path.Dir(name), e.target))) && t.Sides == LocalAndDrive && !t.FollowLinks {
		t.surprises.outside.add(name)
	}
	if isLocal := e.born == 0; !isLocal {
		return
	}
	if !norm.NFC.IsNormalString(e.name) {
		t.surprises.decomposed.add(name)
	}
	if e.name == "config" && strings.Contains("/"+name, "/.git/") {
		config, _ := readIfExists(ctx, t.From, path.Join(t.from.path, p.path, e.name)) // its copy reports the error
		if hasSetting(config, "ignorecase=true") {
			t.surprises.macConfig.add(name)
		}
	}
}

// Warnings returns a sentence for each kind of surprise in the last Run.
func (j *Job) Warnings() (warnings []string) {
	add := func(x examples, text string) {
		if x.count > 1 {
			warnings = append(warnings, fmt.Sprintf("%q (and %d more) %s", x.first, x.count-1, text))
		} else if x.count == 1 {
			warnings = append(warnings, fmt.Sprintf("%q %s", x.first, text))
		}
	}
	add(j.surprises.ignored, "is ignored by git, and was left out; to copy it, drop --gitignore")
	add(j.surprises.dataDirs, datadir.LeftOut+"; "+dataDirHint)
	add(j.surprises.keptDataDirs, "is a data directory of Agent Drive, so nothing in it was deleted or written; to change it all the same, add --include-data-dirs")
	add(j.surprises.outside, "is a symbolic link that leads out of the copy; to copy the files behind links, add -L")
	add(j.surprises.decomposed, "has decomposed accents, as from a Mac, so git on Linux may show it as deleted and untracked; "+
		"compose the names with `convmv -r -f utf8 -t utf8 --nfc --notest DIR`, or upload a fresh clone")
	add(j.surprises.macConfig, "has git's settings for a Mac, with which git on Linux misses renames that only change case; "+
		"in the sandbox, run `git config core.ignorecase false; git config core.precomposeunicode false`")
	return warnings
}
