package drivemcp

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
)

const (
	maxLine    = 16 << 20 // that grep searches
	maxExcerpt = 400      // bytes of a line that grep shows
	maxSkipped = 20       // files that grep names
)

type grepArgs struct {
	Pattern    string `json:"pattern" jsonschema:"A regular expression in RE2 syntax"`
	IgnoreCase bool   `json:"ignoreCase,omitempty"`
	searchArgs
}

type match struct {
	Path string `json:"path"`
	Line int    `json:"line"`
	Text string `json:"text"`
	Cut  bool   `json:"cut,omitempty" jsonschema:"The text is only a part of the line"`
}

type matches struct {
	Matches      []match  `json:"matches"`
	SkippedCount int      `json:"skippedCount,omitempty" jsonschema:"Files not searched completely: binary, shrinking, or with a line over 16 MiB"`
	Skipped      []string `json:"skipped,omitempty" jsonschema:"The first 20 of them"`
	searchEnd
}

// grepper collects the matches of one call.
type grepper struct {
	scope   *pathfs.Scope
	pattern *regexp.Regexp
	room    budget
	out     matches
}

func (f *files) grep(in grepArgs) (_ matches, err error) {
	g := &grepper{scope: f.Scope.Sub(), out: matches{Matches: []match{}}}
	if in.IgnoreCase {
		in.Pattern = "(?i)" + in.Pattern
	}
	if g.pattern, err = regexp.Compile(in.Pattern); err != nil {
		return g.out, errs.Invalidf("%.300s; escape special characters with a backslash", err)
	}
	if tree, err := syntax.Parse(in.Pattern, syntax.Perl); err == nil && needsNewline(tree) {
		return g.out, errs.Invalidf("grep searches each line alone, so the pattern cannot match; leave out its line break")
	}
	g.out.searchEnd, err = f.search(in.searchArgs, g.searchFile)
	return g.out, err
}

// needsNewline reports whether every match has a literal line break.
func needsNewline(re *syntax.Regexp) bool {
	switch re.Op {
	case syntax.OpLiteral:
		return slices.Contains(re.Rune, '\n')
	case syntax.OpConcat, syntax.OpCapture, syntax.OpPlus:
		return slices.ContainsFunc(re.Sub, needsNewline)
	}
	return false
}

func (g *grepper) searchFile(ctx context.Context, p pathfs.Place, mode uint32) error {
	if pathfs.TypeName(mode) != "file" {
		return nil
	}
	defer g.scope.Release()
	a, err := g.scope.Lookup(ctx, p.Dir.Ino, p.Name)
	if err != nil || !a.IsRegular() {
		return err
	}
	file := pathfs.NewReader(ctx, g.scope.Open(a.Ino), 0, a.Size)
	defer file.Close()
	complete, err := g.searchLines(p.Path, bufio.NewReader(transform.NewReader(file, unicode.BOMOverride(transform.Nop))))
	if err = explainRead(err); err == nil && !complete || err == pathfs.ErrChanged {
		return g.skip(p.Path)
	}
	return err
}

// searchLines stops at binary data, and passes over lines that are too long. It reports whether it has searched everything.
func (g *grepper) searchLines(name string, r *bufio.Reader) (complete bool, _ error) {
	var line []byte
	for n, complete := 1, true; ; {
		piece, err := r.ReadSlice('\n')
		if bytes.IndexByte(piece, 0) >= 0 {
			return false, nil
		} else if len(line) <= maxLine {
			line = append(line, piece...)
		}
		switch {
		case err == bufio.ErrBufferFull:
			continue
		case err != nil && err != io.EOF:
			return false, err
		case len(line) == 0:
			return complete, nil
		case len(line) > maxLine:
			complete = false
		case !g.searchLine(name, n, line):
			return false, errFull
		}
		n, line = n+1, line[:0]
	}
}

// searchLine reports false if the answer has no room for a match.
func (g *grepper) searchLine(name string, n int, line []byte) bool {
	line = bytes.TrimSuffix(bytes.TrimSuffix(line, []byte("\n")), []byte("\r"))
	if !utf8.Valid(line) {
		if text, isText := windows1252.decode(line); isText {
			line = []byte(text)
		}
	}
	at := g.pattern.FindIndex(line)
	if at == nil {
		return true
	}
	start := max(0, min(at[0]-maxExcerpt/4, len(line)-maxExcerpt))
	text := strings.ToValidUTF8(string(line[start:min(len(line), start+maxExcerpt)]), "")
	if !g.room.take(len(name) + len(text)) {
		return false
	}
	g.out.Matches = append(g.out.Matches, match{name, n, text, len(text) < len(line)})
	return true
}

func (g *grepper) skip(name string) error {
	if g.out.SkippedCount++; g.out.SkippedCount <= maxSkipped {
		if !g.room.take(len(name)) {
			return errFull
		}
		g.out.Skipped = append(g.out.Skipped, name)
	}
	return nil
}
