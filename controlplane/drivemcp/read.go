package drivemcp

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"agentdrive/internal/errs"
	"agentdrive/internal/fuseclient/pathfs"
	"agentdrive/internal/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

type readArgs struct {
	Path      string `json:"path"`
	StartLine uint32 `json:"startLine,omitempty" jsonschema:"The first line is 1"`
	LineCount uint32 `json:"lineCount,omitempty"`
	Offset    uint64 `json:"offset,omitempty" jsonschema:"Start at this byte instead of a line"`
	Length    uint64 `json:"length,omitempty" jsonschema:"Read at most this many bytes"`
	Base64    bool   `json:"base64,omitempty" jsonschema:"Encode the content, for files that are not UTF-8 text"`
	inFork
}

type readResult struct {
	Content    string `json:"content"`
	Version    string `json:"version"`
	Size       uint64 `json:"size" jsonschema:"Of the whole file"`
	NextOffset uint64 `json:"nextOffset,omitempty" jsonschema:"Where the rest starts; absent at the end of the file"`
	Changed    bool   `json:"changed,omitempty" jsonschema:"The file was written during the read, so the version is out of date"`
	Truncated  string `json:"truncated,omitempty"`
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
	if in.StartLine > 1 {
		if in.Offset, err = f.findLine(a, in.StartLine); err != nil {
			return out, err
		}
	}
	wanted := min(cmp.Or(in.Length, a.Size), a.Size-in.Offset)
	data, err := f.readRange(a, in.Offset, min(wanted, maxAnswer))
	if err != nil {
		return out, err
	}
	data, complete := firstLines(data, in.LineCount)
	cut := !complete && wanted > maxAnswer
	if in.Base64 {
		out.Content = base64.StdEncoding.EncodeToString(data)
	} else {
		if end := bytes.LastIndexByte(data, '\n'); cut && end >= 0 {
			data = data[:end+1]
		} else if in.Offset+uint64(len(data)) < a.Size {
			data = wholeRunes(data)
		}
		if !drivediff.IsText(data) || len(data) == 0 && wanted > 0 {
			return out, errs.Invalidf("%.300q is not UTF-8 text, or the range splits a character; set base64 to read its bytes", name)
		}
		out.Content = string(data)
	}
	if end := in.Offset + uint64(len(data)); end < a.Size {
		out.NextOffset = end
	}
	if cut {
		out.Truncated = fmt.Sprintf("an answer has at most 64 KiB; continue with offset %d", out.NextOffset)
	}
	after, err := f.Stat(f.ctx, a.Ino)
	out.Version, out.Size, out.Changed = pathfs.Version(a), a.Size, pathfs.Version(after) != pathfs.Version(a)
	return out, explainRead(err)
}

// findLine returns the offset of a line.
func (f *files) findLine(a meta.Attr, line uint32) (offset uint64, _ error) {
	file := pathfs.NewReader(f.ctx, f.Open(a.Ino), 0, a.Size)
	defer file.Close()
	r := bufio.NewReaderSize(file, maxAnswer)
	for n := uint32(1); n < line; {
		piece, err := r.ReadSlice('\n')
		switch offset += uint64(len(piece)); {
		case offset == a.Size:
			return 0, errs.Invalidf("startLine is beyond the end of the file, which has %d lines", min(uint64(n), a.Size))
		case err == nil:
			n++
		case err != bufio.ErrBufferFull:
			return 0, explainRead(err)
		}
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

// firstLines cuts data after n lines, and reports whether it had that many. 0 means no limit.
func firstLines(data []byte, n uint32) (_ []byte, complete bool) {
	end := 0
	for line := range bytes.Lines(data) {
		end += len(line)
		if n == 1 {
			return data[:end], line[len(line)-1] == '\n'
		} else if n > 0 {
			n--
		}
	}
	return data, false
}

// wholeRunes removes an incomplete character from the end.
func wholeRunes(data []byte) []byte {
	for i := len(data) - 1; i >= max(0, len(data)-utf8.UTFMax); i-- {
		if utf8.RuneStart(data[i]) && !utf8.FullRune(data[i:]) {
			return data[:i]
		}
	}
	return data
}
