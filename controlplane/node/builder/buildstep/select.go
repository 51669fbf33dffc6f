package buildstep

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/moby/patternmatcher"
	mode "github.com/tonistiigi/dchapes-mode"
)

const (
	selectedDir = Dir + "/selected"
	// Selected is the pattern that COPY takes in place of the sources, after the action "select".
	Selected = selectedDir + "/*/*"
)

// Selection is the argument of the action "select", as JSON: the sources and flags of a COPY.
type Selection struct {
	Root     string
	Sources  []string
	Exclude  []string `json:",omitempty"`
	Chmod    string   `json:",omitempty"` // symbolic
	Parents  bool     `json:",omitempty"`
	Optional bool     `json:",omitempty"` // the destination is a directory, so Selected may match an empty one
}

// IsPattern reports whether a source has wildcards.
func IsPattern(source string) bool { return strings.ContainsAny(source, "*?[") }

// ModeBits returns a mode as chmod takes it.
func ModeBits(m fs.FileMode) uint32 {
	bits := uint32(m.Perm())
	for i, flag := range []fs.FileMode{fs.ModeSticky, fs.ModeSetgid, fs.ModeSetuid} {
		if m&flag != 0 {
			bits |= 0o1000 << i
		}
	}
	return bits
}

func selectFiles(text string) error {
	var s Selection
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return err
	}
	return s.link(selectedDir)
}

// link fills out with one directory for each match of a source, which holds hard links to what COPY takes of that match.
func (s Selection) link(out string) error {
	if s.Optional {
		if err := os.MkdirAll(filepath.Join(out, "0", "empty"), 0o755); err != nil {
			return err
		}
	}
	count := 0
	for _, source := range s.Sources {
		include := "**"
		if s.Parents {
			top, rest, ok := strings.Cut(source, "/./")
			if !ok {
				top, rest = "/", source
			}
			source, include = top, cmp.Or(filepath.Join("/", rest)[1:], include)
		}
		source = filepath.Join(s.Root, filepath.Join("/", source))
		if _, err := os.Lstat(filepath.Join(source, strings.TrimSuffix(include, "**"))); err != nil && !IsPattern(source+strings.TrimSuffix(include, "**")) {
			return err
		}
		matches, err := filepath.Glob(source)
		if err != nil {
			return err
		}
		for _, match := range matches {
			count++
			dir := filepath.Join(out, fmt.Sprintf("%06d", count))
			to := filepath.Join(dir, safeName(match))
			if filepath.Dir(to) != dir && !s.Optional {
				return fmt.Errorf("COPY cannot rename %s; end the destination with /", filepath.Base(match))
			}
			if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
				return err
			}
			if err := s.linkTree(match, to, include); err != nil {
				return err
			}
		}
	}
	return nil
}

// IsMisread reports whether buildah cannot copy a match of a pattern, such as [id].js, because it takes the match for a pattern again.
func IsMisread(match string) bool { return IsPattern(match) || strings.Contains(match, `\`) }

// safeName returns the path for a match below its directory in Selected. COPY takes the contents of a directory, so the name of that is free.
func safeName(match string) string {
	name := filepath.Base(match)
	if name != "/" && !IsMisread(name) {
		return name
	}
	if info, err := os.Stat(match); err == nil && info.IsDir() {
		return "contents"
	}
	return filepath.Join("contents", name)
}

func (s Selection) linkTree(match, to, include string) error {
	top, err := filepath.EvalSymlinks(match)
	includes, badInclude := patternmatcher.New([]string{include})
	excludes, badExclude := patternmatcher.New(s.Exclude)
	if err := errors.Join(err, badInclude, badExclude); err != nil {
		return err
	}
	return filepath.WalkDir(top, func(from string, e fs.DirEntry, err error) error {
		if err != nil || slices.Contains([]string{"/dev", "/proc", "/sys", "/run/agentdrive", Dir}, from) {
			return cmp.Or(err, fs.SkipDir)
		}
		below := strings.TrimPrefix(from[len(top):], "/")
		if below == "" && e.IsDir() {
			return s.place(from, to)
		}
		name := cmp.Or(below, filepath.Base(match))
		included, badInclude := includes.MatchesOrParentMatches(name)
		excluded, badExclude := excludes.MatchesOrParentMatches(name)
		if !included || excluded {
			return errors.Join(badInclude, badExclude)
		}
		return s.place(from, filepath.Join(to, below))
	})
}

// place links a file or recreates a directory, and the missing parents.
func (s Selection) place(from, to string) error {
	if _, err := os.Lstat(filepath.Dir(to)); err != nil {
		if err := s.place(filepath.Dir(from), filepath.Dir(to)); err != nil {
			return err
		}
	}
	info, err := os.Lstat(from)
	if err != nil {
		return err
	}
	if owner, ok := info.Sys().(*syscall.Stat_t); ok && info.IsDir() {
		err = errors.Join(os.Mkdir(to, 0o700), os.Chown(to, int(owner.Uid), int(owner.Gid)))
	} else if err = os.Link(from, to); errors.Is(err, syscall.EXDEV) {
		return nil // a mount of the step, such as /etc/hosts
	}
	if err != nil || info.Mode()&fs.ModeSymlink != 0 {
		return err
	}
	change, _ := mode.Parse(s.Chmod) // the builder has checked it, and "" changes nothing
	return os.Chmod(to, change.Apply(info.Mode()))
}
