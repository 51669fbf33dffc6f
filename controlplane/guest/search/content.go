package search

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"agentdrive/internal/errs"
)

// Query is a search for text in files.
type Query struct {
	Scope
	Text          string // taken literally, within one line
	Regexp        bool   // Text is a regular expression instead
	CaseSensitive bool
	Context       int // lines before and after each hit
	Limit         int // hits
}

// Hit is a line that contains the text.
type Hit struct {
	Path    string `json:"path"`
	Line    int    `json:"line"`   // from 1
	Column  int    `json:"column"` // byte of the first occurrence, from 1
	Text    string `json:"text"`
	Context string `json:"context,omitempty"`
}

// Engine searches content. Lines beyond a megabyte and files with NUL bytes
// near their beginning are not searched.
type Engine interface {
	Content(ctx context.Context, q Query) ([]Hit, error)
}

const (
	maxLine = 1 << 20 // bytes of the longest line that is searched
	maxText = 8 << 20 // bytes of all hits, after which a search ends early
)

func (q Query) check() error {
	if q.Text == "" || strings.ContainsAny(q.Text, "\n\x00") {
		return errs.E("search", errs.Invalid, "the query must be a single line of text", nil)
	}
	if _, err := regexp.Compile(q.expression()); err != nil {
		return errs.E("search", errs.Invalid, "the query is not a regular expression", err)
	}
	return q.Check()
}

func (q Query) expression() string {
	if q.Regexp {
		return q.Text
	}
	return regexp.QuoteMeta(q.Text)
}

// line is a line of a file. Column is 0 where the text does not occur.
type line struct {
	number, column int
	text           string
}

// collector makes hits with their context from lines in order. Lines far from
// any hit may be left out.
type collector struct {
	q      Query
	hits   []Hit
	path   string
	before []line // the last Context lines of path
	first  int    // hits before this one have all their context
	bytes  int    // of text in hits
}

// full tells whether no more hits are taken.
func (c *collector) full() bool {
	return c.q.Limit > 0 && len(c.hits) == c.q.Limit || c.bytes > maxText
}

// add takes the next line and reports whether the search can end.
func (c *collector) add(path string, l line) (done bool) {
	l.text = strings.TrimRight(l.text, "\r\n")
	if path != c.path {
		c.path, c.before, c.first = path, nil, len(c.hits)
	}
	for i := c.first; i < len(c.hits); i++ {
		if l.number > c.hits[i].Line+c.q.Context {
			c.first = i + 1
			continue
		}
		c.hits[i].Context += "\n" + l.text
		c.bytes += len(l.text)
	}
	if c.full() && c.first == len(c.hits) {
		return true
	}
	if l.column > 0 && !c.full() {
		h := Hit{Path: path, Line: l.number, Column: l.column, Text: l.text}
		if c.q.Context > 0 {
			for _, b := range c.before {
				if b.number >= l.number-c.q.Context {
					h.Context += b.text + "\n"
				}
			}
			h.Context += l.text
		} else {
			c.first++
		}
		c.hits = append(c.hits, h)
		c.bytes += len(h.Text) + len(h.Context)
	}
	if c.q.Context > 0 {
		if len(c.before) == c.q.Context {
			c.before = c.before[1:]
		}
		c.before = append(c.before, l)
	}
	return c.full() && c.first == len(c.hits)
}

// readLine returns the next line of r with its end. One longer than limit is
// read over and comes back as nil.
func readLine(r *bufio.Reader, limit int) ([]byte, error) {
	var out []byte
	long := false
	for {
		part, err := r.ReadSlice('\n')
		if long = long || len(out)+len(part) > limit; !long {
			out = append(out, part...)
		}
		if errors.Is(err, bufio.ErrBufferFull) {
			continue
		}
		if long {
			out = nil
		}
		if errors.Is(err, io.EOF) && (len(out) > 0 || long) {
			err = nil
		}
		return out, err
	}
}

// Walker is the Engine that needs no other program.
type Walker struct{}

var _ Engine = Walker{}

// Content implements Engine.
func (Walker) Content(ctx context.Context, q Query) ([]Hit, error) {
	if err := q.check(); err != nil {
		return nil, err
	}
	flags := "(?i)"
	if q.CaseSensitive {
		flags = ""
	}
	text, err := regexp.Compile(flags + "(?m)" + q.expression())
	if err != nil {
		return nil, errs.E("search", errs.Invalid, "", err)
	}
	c := &collector{q: q}
	buf := bufio.NewReaderSize(nil, 64<<10)
	err = q.Walk(ctx, func(rel string, d fs.DirEntry) error {
		if !d.Type().IsRegular() || !q.Wants(rel) {
			return nil
		}
		f, err := os.Open(filepath.Join(q.Dir, rel))
		if err != nil {
			return nil // passed over, like a directory that may not be read
		}
		defer f.Close()
		buf.Reset(f)
		if scan(ctx, buf, func(l line, raw []byte) bool {
			if at := text.FindIndex(raw); at != nil {
				l.column = at[0] + 1
			}
			return c.add(rel, l)
		}) {
			return filepath.SkipAll
		}
		return nil
	})
	return c.hits, err
}

// scan gives the lines of r to add until it has enough, and reports whether it
// has.
func scan(ctx context.Context, r *bufio.Reader, add func(line, []byte) bool) bool {
	if head, _ := r.Peek(r.Size()); bytes.IndexByte(head, 0) >= 0 { // an error: a short file
		return false
	}
	for n := 1; ctx.Err() == nil; n++ {
		raw, err := readLine(r, maxLine)
		if err != nil || bytes.IndexByte(raw, 0) >= 0 {
			return false
		}
		if raw != nil && add(line{number: n, text: strings.ToValidUTF8(string(raw), "\uFFFD")}, raw) {
			return true
		}
	}
	return true
}
