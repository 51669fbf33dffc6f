// Package drivediff fetches the changes between two versions of a drive, and compares the lines of
// changed files. The command line, the REST routes and the MCP tools share it.
//
// This package is not a supported API.
package drivediff

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"strings"
	"unicode/utf8"

	"github.com/aymanbagabas/go-udiff"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// maxPatchFile is the size of the largest file whose lines Hunks compares.
const maxPatchFile = 256 << 10

// Diff compares two versions, each of which is DRIVE or DRIVE@SNAPSHOT.
type Diff struct {
	Meta *metaclient.Client
	// From is the old side. If it is empty, the old side is the merge base of the fork To, or with
	// Call.By the state before that author's changes.
	From, To string
	// Parent is the name of the fork's parent, if that is the new side instead of the fork.
	Parent string
	Call   meta.DiffCall
	// Decode, if set, lets Hunks compare text that is not UTF-8. It reports false for binary data.
	Decode func(content []byte) (text string, isText bool)
}

// Page returns the changes from Call.Cursor on.
func (d Diff) Page(ctx context.Context) (meta.DiffReply, error) {
	d.Call.Parent = d.Parent != ""
	return d.Meta.DiffWith(ctx, d.From, d.To, d.Call)
}

// Changes iterates over all pages. An error ends the iteration.
func (d Diff) Changes(ctx context.Context) iter.Seq2[meta.PathChange, error] {
	return func(yield func(meta.PathChange, error) bool) {
		for more := true; more; more = d.Call.Cursor != "" {
			page, err := d.Page(ctx)
			if err != nil {
				yield(meta.PathChange{}, err)
				return
			}
			for _, c := range page.Changes {
				if !yield(c, nil) {
					return
				}
			}
			d.Call.Cursor = page.Cursor
		}
	}
}

// Read returns the content of a file, or the target of a link, on the old or the new side of a change.
func (d Diff) Read(ctx context.Context, c meta.PathChange, old bool) ([]byte, error) {
	version, name, size, past := cmp.Or(d.Parent, d.To), string(c.Path), c.New.Size, c.NewFile
	if old {
		version, name, size, past = cmp.Or(d.From, d.To), cmp.Or(string(c.OldPath), name), c.Old.Size, c.OldFile
	}
	switch {
	case size == 0:
		return nil, nil
	case past != nil:
		return d.Meta.Timeline(d.To).ReadFile(ctx, past)
	}
	return d.Meta.ReadFile(ctx, version, old && d.From == "", []byte(name))
}

// Hunks returns a change as a unified diff without its header, or else why its lines were not
// compared: "large" or "binary". Both are empty if the content is the same.
func (d Diff) Hunks(ctx context.Context, c meta.PathChange) (hunks, omitted string, _ error) {
	if max(c.Old.Size, c.New.Size) > maxPatchFile {
		return "", "large", nil
	}
	before, err := d.Read(ctx, c, true)
	if err != nil {
		return "", "", err
	}
	after, err := d.Read(ctx, c, false)
	if err != nil || bytes.Equal(before, after) {
		return "", "", err
	}
	decode := d.Decode
	if decode == nil {
		decode = asUTF8
	}
	oldText, oldIsText := decode(before)
	newText, newIsText := decode(after)
	if !oldIsText || !newIsText {
		return "", "binary", nil
	}
	return strings.TrimPrefix(udiff.Unified("a", "b", oldText, newText), "--- a\n+++ b\n"), "", nil
}

// asUTF8 accepts UTF-8 without NUL as text.
func asUTF8(data []byte) (string, bool) {
	return string(data), utf8.Valid(data) && bytes.IndexByte(data, 0) < 0
}
