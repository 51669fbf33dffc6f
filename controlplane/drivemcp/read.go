package drivemcp

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"unicode/utf8"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// maxPicture keeps the base64 of a picture below 5 MB, which is the lowest limit among model providers.
const maxPicture = 3 << 20

// pictureTypes are those that models accept.
var pictureTypes = []string{"image/png", "image/jpeg", "image/gif", "image/webp"}

type readArgs struct {
	Path      string `json:"path"`
	StartLine uint32 `json:"startLine,omitempty" jsonschema:"The first line is 1"`
	LineCount uint32 `json:"lineCount,omitempty"`
	Offset    uint64 `json:"offset,omitempty" jsonschema:"Start at this byte instead of a line"`
	Length    uint64 `json:"length,omitempty" jsonschema:"Read at most this many bytes"`
	Base64    bool   `json:"base64,omitempty" jsonschema:"Encode the content, for binary files"`
	inFork
}

type readResult struct {
	Content    string   `json:"content"`
	Version    string   `json:"version"`
	Size       uint64   `json:"size" jsonschema:"Of the whole file"`
	NextOffset uint64   `json:"nextOffset,omitempty" jsonschema:"Where the rest starts; absent at the end of the file"`
	Changed    bool     `json:"changed,omitempty" jsonschema:"The file was written during the read, so the version is out of date"`
	Truncated  string   `json:"truncated,omitempty"`
	Encoding   encoding `json:"encoding,omitempty" jsonschema:"Of the file, if that is not UTF-8. Offsets and sizes count its bytes"`
	MIMEType   string   `json:"mimeType,omitempty" jsonschema:"Of the picture that follows instead of content"`

	picture []byte
}

func (f *files) read(in readArgs) (out readResult, _ error) {
	err := f.untilUnchanged(func() (err error) {
		out, err = f.readOnce(in)
		return err
	})
	return out, err
}

func (f *files) readOnce(in readArgs) (out readResult, _ error) {
	if in.Offset > 0 && in.StartLine > 0 {
		return out, errs.Invalidf("give either startLine or offset, not both")
	}
	name, a, err := f.lookup(in.Path)
	if err == nil {
		err = f.CheckType(f.ctx, name, a, meta.ModeRegular)
	}
	if err != nil {
		return out, err
	} else if in.Offset > a.Size {
		return out, errs.Invalidf("offset is beyond the end of %.300q, which has %d bytes", name, a.Size)
	}
	head, err := f.readRange(a, 0, min(a.Size, 512))
	if err != nil {
		return out, err
	}
	enc, mimeType := encodingOf(head), http.DetectContentType(head)
	if _, isText := enc.decode(head); !in.Base64 && !isText && slices.Contains(pictureTypes, mimeType) {
		out, err = f.readPicture(a, in, mimeType)
	} else {
		out, err = f.readPart(a, in, enc)
	}
	if err != nil {
		return out, err
	}
	after, err := f.Stat(f.ctx, a.Ino)
	out.Version, out.Size, out.Changed = pathfs.Version(a), a.Size, pathfs.Version(after) != pathfs.Version(a)
	return out, explainRead(err)
}

// readPicture returns the whole file. It accepts a range that starts at the beginning, which models send by habit.
func (f *files) readPicture(a meta.Attr, in readArgs, mimeType string) (readResult, error) {
	if in.Offset > 0 || in.StartLine > 1 {
		return readResult{}, errs.Invalidf("%.300q is a picture; leave out offset and startLine to see it, or set base64 to read its bytes", in.Path)
	} else if a.Size > maxPicture {
		return readResult{}, errs.Invalidf("%.300q is a picture of more than 3 MiB; scale it down to see it, or set base64 to read its bytes", in.Path)
	}
	data, err := f.readRange(a, 0, a.Size)
	return readResult{MIMEType: mimeType, picture: data}, err
}

// readPart returns a range of a file, whose start has the encoding enc.
func (f *files) readPart(a meta.Attr, in readArgs, enc encoding) (out readResult, err error) {
	if in.StartLine > 1 {
		if in.Offset, err = f.findLine(a, enc, in.StartLine); err != nil {
			return out, err
		}
	}
	wanted := min(cmp.Or(in.Length, a.Size), a.Size-in.Offset)
	from := (in.Offset - min(in.Offset, utf8.UTFMax)) &^ 1 // early enough to see a character that the offset splits
	around, err := f.readRange(a, from, in.Offset-from+min(wanted, maxAnswer))
	if err != nil {
		return out, err
	}
	data := around[in.Offset-from:]
	lines, linesEnd := enc.lines(data, cmp.Or(in.LineCount, math.MaxUint32))
	complete := lines > 0 && lines == in.LineCount
	cut := !complete && wanted > maxAnswer
	if complete || cut && lines > 0 && !in.Base64 {
		data = data[:linesEnd]
	}
	if in.Base64 {
		out.Content = base64.StdEncoding.EncodeToString(data)
	} else {
		if in.Offset+uint64(len(data)) < a.Size {
			data = enc.wholeCharacters(data)
		}
		text, isText := enc.decode(data)
		if !isText || len(data) == 0 && wanted > 0 || enc.splitsCharacter(around, int(in.Offset-from)) {
			return out, errs.Invalidf("%.300q is not text, or the range splits a character; set base64 to read its bytes", in.Path)
		}
		out.Content = text
		if enc.isUTF16() {
			out.Encoding = enc
		} else if !utf8.Valid(data) {
			out.Encoding = windows1252
		}
	}
	if end := in.Offset + uint64(len(data)); end < a.Size {
		out.NextOffset = end
	}
	if cut {
		out.Truncated = fmt.Sprintf("an answer has at most 64 KiB; continue with offset %d", out.NextOffset)
	}
	return out, nil
}

// findLine returns the offset of a line.
func (f *files) findLine(a meta.Attr, enc encoding, line uint32) (uint64, error) {
	file := pathfs.NewReader(f.ctx, f.Open(a.Ino), 0, a.Size)
	defer file.Close()
	buffer := make([]byte, maxAnswer)
	var passed uint32 // lines
	var offset uint64 // after those lines
	for read := uint64(0); read < a.Size && passed < line-1; read += maxAnswer {
		piece := buffer[:min(a.Size-read, maxAnswer)]
		if _, err := io.ReadFull(file, piece); err != nil {
			return 0, explainRead(err)
		}
		if n, end := enc.lines(piece, line-1-passed); n > 0 {
			passed, offset = passed+n, read+uint64(end)
		}
	}
	if offset < a.Size { // another line starts there
		passed++
	}
	if passed < line {
		return 0, errs.Invalidf("startLine is beyond the end of the file, which has %d lines", passed)
	}
	return offset, nil
}

func (f *files) readRange(a meta.Attr, offset, length uint64) ([]byte, error) {
	r := pathfs.NewReader(f.ctx, f.Open(a.Ino), offset, length)
	defer r.Close()
	data := make([]byte, length)
	_, err := io.ReadFull(r, data)
	return data, explainRead(err)
}

func explainRead(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) || pathfs.IsGone(err) {
		return pathfs.ErrChanged
	}
	return err
}
