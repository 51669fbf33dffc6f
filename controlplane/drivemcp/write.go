package drivemcp

import (
	"bytes"
	"encoding/base64"
	"errors"
	"strings"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

type writeArgs struct {
	Path      string `json:"path"`
	Content   string `json:"content"`
	Base64    bool   `json:"base64,omitempty" jsonschema:"The content is encoded"`
	Version   string `json:"version,omitempty" jsonschema:"Replace the file only if it still has this version"`
	Overwrite bool   `json:"overwrite,omitempty" jsonschema:"Replace the file at any version"`
	Exact     bool   `json:"exact,omitempty" jsonschema:"Store the content as UTF-8 with its own line ends, instead of keeping those of the old file"`
	Force     bool   `json:"force,omitempty" jsonschema:"Also replace a file that a program has open for writing"`
	inFork
}

type editArgs struct {
	Path       string `json:"path"`
	OldString  string `json:"oldString" jsonschema:"Exact text, which must occur once unless replaceAll is set"`
	NewString  string `json:"newString"`
	ReplaceAll bool   `json:"replaceAll,omitempty"`
	Version    string `json:"version,omitempty" jsonschema:"Fail if the file no longer has this version. By default the edit applies to the current content"`
	Force      bool   `json:"force,omitempty" jsonschema:"Also replace a file that a program has open for writing"`
	inFork
}

type written struct {
	Version      string   `json:"version"`
	Size         uint64   `json:"size"`
	Replacements int      `json:"replacements,omitempty"`
	Kept         []string `json:"kept,omitempty" jsonschema:"The line ends, byte order mark or encoding that the content took from the old file; exact prevents that"`
}

func (f *files) write(in writeArgs) (out written, err error) {
	data := []byte(in.Content)
	if in.Base64 {
		if data, err = base64.StdEncoding.DecodeString(in.Content); err != nil {
			return out, errs.Invalidf("content is not base64: %v", err)
		}
	}
	switch {
	case len(data) > maxFile:
		return out, errs.Invalidf("content is larger than 8 MiB; upload it with PUT /v0/drives/NAME/content or S3, or write it on a mount")
	case in.Overwrite && in.Version != "":
		return out, errs.Invalidf("give either version or overwrite, not both")
	case strings.HasSuffix(in.Path, "/"):
		return out, errs.Invalidf("the path must end in a file name; its directories are created with the file")
	}
	err = f.untilUnchanged(func() error {
		old, err := f.fileAt(in.Path, in.Version)
		switch {
		case errs.Is(err, errs.NotExist) && !errors.Is(err, pathfs.ErrBrokenLink) && in.Version == "":
			out, err = f.create(in.Path, data)
		case err != nil:
		case in.Version == "" && !in.Overwrite:
			err = errs.Invalidf("%.300q already exists; to replace it, give the version that you read, or set overwrite", old.Path)
		case f.mode != meta.ReadWrite:
			err = denied("append-only access cannot replace a file")
		case in.Base64 || in.Exact:
			out, err = f.replace(old, data, in.Force)
		default:
			out, err = f.replaceText(old, in)
		}
		return err
	})
	return out, err
}

func (f *files) edit(in editArgs) (out written, _ error) {
	err := f.untilUnchanged(func() error {
		old, err := f.fileAt(in.Path, in.Version)
		if err != nil {
			return err
		} else if old.File.Size > maxFile {
			return errs.Invalidf("%.300q is larger than 8 MiB; edit it on a mount", old.Path)
		}
		data, err := f.readRange(old.File, 0, old.File.Size)
		if err != nil {
			return err
		}
		data, n, err := in.apply(data)
		if err == nil {
			out, err = f.replace(old, data, in.Force)
		}
		out.Replacements = n
		return err
	})
	return out, err
}

// apply returns the edited content, and the number of replacements. It copies the bytes between
// the replacements, so those stay the same even where the encoding was guessed wrongly.
func (e editArgs) apply(data []byte) (edited []byte, n int, _ error) {
	enc := encodingOf(data)
	text, isText := enc.decode(data)
	if hasOnlyCRLF(text) || !strings.Contains(text, e.OldString) { // a file with mixed line ends may have CRLF there
		e.OldString, e.NewString = toCRLF.Replace(e.OldString), toCRLF.Replace(e.NewString)
	}
	replacement, err := enc.encode(e.NewString)
	switch n = strings.Count(text, e.OldString); {
	case !isText:
		return nil, 0, errs.Invalidf("%.300q is not text; use read and write with base64", e.Path)
	case e.OldString == "":
		return nil, 0, errs.Invalidf("oldString is empty; to replace the whole file, use write")
	case n == 0:
		return nil, 0, errs.Invalidf("oldString does not occur in the file; read it again, and copy the text exactly")
	case !e.ReplaceAll && strings.Index(text, e.OldString) != strings.LastIndex(text, e.OldString):
		return nil, 0, errs.Invalidf("oldString occurs %d times; add surrounding text, or set replaceAll", max(n, 2))
	case err != nil:
		return nil, 0, err
	case len(text)+n*(len(e.NewString)-len(e.OldString)) > maxFile:
		return nil, 0, errs.Invalidf("the result would be larger than 8 MiB; edit the file on a mount")
	}
	for range n {
		var before string
		before, text, _ = strings.Cut(text, e.OldString)
		start := enc.sizeOf(before, data)
		edited = append(append(edited, data[:start]...), replacement...)
		data = data[start+enc.sizeOf(e.OldString, data[start:]):]
	}
	return append(edited, data...), n, nil
}

// create fails with pathfs.ErrChanged if the name is no longer free.
func (f *files) create(name string, data []byte) (written, error) {
	p, err := f.NewPlace(f.ctx, name)
	if err != nil {
		return written{}, err
	}
	return outcome(f.WriteFile(f.ctx, p, bytes.NewReader(data), pathfs.Exclusive))
}

// replaceText is replace for text, which is stored in the manner of the old file.
func (f *files) replaceText(old pathfs.Match, in writeArgs) (written, error) {
	sample, err := f.readRange(old.File, 0, min(old.File.Size, maxFile))
	if err != nil {
		return written{}, err
	}
	data, kept, err := storeLike(sample, in.Content)
	if err != nil {
		return written{}, err
	}
	out, err := f.replace(old, data, in.Force)
	out.Kept = kept
	return out, err
}

// replace fails with pathfs.ErrChanged unless the old file is still there, as it was.
func (f *files) replace(old pathfs.Match, data []byte, force bool) (written, error) {
	d, err := f.NewDraft(f.ctx, old.Dir, old.File)
	if err == nil {
		err = d.Write(f.ctx, data, 0)
	}
	if err == nil {
		err = f.checkUnused(old, force)
	}
	if err != nil {
		return outcome(meta.Attr{}, err)
	}
	return outcome(f.CommitIf(f.ctx, d, old, nil))
}

// outcome describes the file that a write has made. A write also counts as overtaken if another
// writer has taken its name or removed its directory.
func outcome(a meta.Attr, err error) (written, error) {
	if errs.Is(err, errs.Exist) || pathfs.IsGone(err) && !errors.Is(err, pathfs.ErrBrokenLink) {
		err = pathfs.ErrChanged
	}
	return written{Version: pathfs.Version(a), Size: a.Size}, err
}
