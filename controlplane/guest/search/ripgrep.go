//go:build linux

package search

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"agentdrive/controlplane/guest/children"
	"agentdrive/internal/errs"
)

// maxMessage is the longest line that is read from ripgrep: a line of maxLine,
// escaped.
const maxMessage = 6*maxLine + 4096

// Ripgrep is the Engine that runs rg.
type Ripgrep struct {
	Program  string // path of rg
	Children *children.Set
}

var _ Engine = Ripgrep{}

// New returns the best engine of this image.
func New(set *children.Set) Engine {
	if program, err := exec.LookPath("rg"); err == nil {
		return Ripgrep{program, set}
	}
	return Walker{}
}

func (q Query) arguments() []string {
	args := []string{
		"--json", "--no-config", "--no-messages", "--encoding=none",
		"--hidden", "--no-ignore", "--sort=path", "--context=" + strconv.Itoa(q.Context),
	}
	if !q.Regexp {
		args = append(args, "--fixed-strings")
	}
	if !q.CaseSensitive {
		args = append(args, "--ignore-case")
	}
	for _, p := range q.Patterns {
		args = append(args, "--glob="+p)
	}
	// Later globs win over earlier ones.
	for _, p := range q.ExcludeFiles {
		args = append(args, "--glob=!"+p)
	}
	for _, dir := range q.ExcludeDirs {
		args = append(args, "--glob=!"+quoteGlob.Replace(dir)+"/")
	}
	if q.Dir == "/" {
		for _, dir := range system {
			args = append(args, "--glob=!/"+dir+"/")
		}
	}
	if q.SkipHidden {
		args = append(args, "--glob=!.*")
	}
	return append(args, "--regexp="+q.Text, "./")
}

var quoteGlob = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, `]`, `\]`, `{`, `\{`, `}`, `\}`, `!`, `\!`)

// Content implements Engine.
func (r Ripgrep) Content(ctx context.Context, q Query) ([]Hit, error) {
	if err := q.check(); err != nil {
		return nil, err
	}
	read, write, err := os.Pipe()
	if err != nil {
		return nil, errs.E("search", errs.IO, "", err)
	}
	defer read.Close()
	cmd := exec.Command(r.Program, q.arguments()...)
	cmd.Dir, cmd.Stdout = q.Dir, write
	child, err := r.Children.Start(cmd)
	write.Close()
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, child.Kill)
	defer stop()
	hits, err := collect(q, bufio.NewReaderSize(read, 64<<10))
	child.Kill() // it has more to say than was asked for, or has ended
	// Its exit code tells no more than the hits: it is an error for each file
	// that may not be read.
	_, waitErr := child.Wait()
	if err == nil {
		err = waitErr
	}
	if ctx.Err() != nil {
		return nil, errs.E("search", errs.Canceled, "", ctx.Err())
	}
	return hits, err
}

// message is what rg --json says, as far as it matters here.
type message struct {
	Type string `json:"type"`
	Data struct {
		Path       textOrBytes `json:"path"`
		Lines      textOrBytes `json:"lines"`
		Number     int         `json:"line_number"`
		Submatches []struct {
			Start int `json:"start"`
		} `json:"submatches"`
	} `json:"data"`
}

// textOrBytes is a string, in base64 where it is not valid UTF-8.
type textOrBytes struct {
	Text  string `json:"text"`
	Bytes []byte `json:"bytes"`
}

func (t textOrBytes) String() string {
	if t.Bytes != nil {
		return strings.ToValidUTF8(string(t.Bytes), "\uFFFD")
	}
	return t.Text
}

// collect reads messages until there are enough hits.
func collect(q Query, r *bufio.Reader) ([]Hit, error) {
	c := &collector{q: q}
	whole := false // the last message is a summary
	for {
		raw, err := readLine(r, maxMessage)
		if errors.Is(err, io.EOF) && !whole {
			return nil, errs.E("search", errs.IO, "ripgrep exited before finishing the search", nil).
				WithHint("does rg work in this image?")
		}
		if errors.Is(err, io.EOF) {
			return c.hits, nil
		}
		if err != nil {
			return nil, errs.E("search", errs.IO, "", err)
		}
		if raw == nil {
			continue
		}
		var m message
		if err := json.Unmarshal(raw, &m); err != nil {
			return nil, errs.E("search", errs.Corrupt, "unexpected output from ripgrep", err)
		}
		whole = whole || m.Type == "summary"
		if m.Type != "match" && m.Type != "context" {
			continue
		}
		l := line{number: m.Data.Number, text: m.Data.Lines.String()}
		if len(m.Data.Submatches) > 0 {
			l.column = m.Data.Submatches[0].Start + 1
		}
		if len(l.text) > maxLine {
			continue
		}
		if c.add(strings.TrimPrefix(m.Data.Path.String(), "./"), l) {
			return c.hits, nil
		}
	}
}
