package drivemcp

import (
	"bytes"
	"encoding/binary"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"agentdrive/internal/errs"
)

const byteOrderMark = "\ufeff"

// encoding is how a file stores text. Tools exchange only Unicode, and convert in both directions.
type encoding string

// Both encodings with single bytes are decoded alike: UTF-8 wherever that is valid, and any other byte as
// Windows-1252, which includes Latin-1. So a UTF-8 file with one stray byte is readable too.
const (
	utf8Text    encoding = ""
	windows1252 encoding = "windows-1252"
	utf16LE     encoding = "utf-16le"
	utf16BE     encoding = "utf-16be"
)

// encodingOf recognizes UTF-16 by its byte order mark, and Windows-1252 by bytes above 127 that never form UTF-8.
func encodingOf(data []byte) encoding {
	switch {
	case bytes.HasPrefix(data, []byte{0xff, 0xfe}):
		return utf16LE
	case bytes.HasPrefix(data, []byte{0xfe, 0xff}):
		return utf16BE
	case utf8.Valid(data) || bytes.ContainsFunc(data, func(r rune) bool { return r >= utf8.RuneSelf && r != utf8.RuneError }):
		return utf8Text
	}
	return windows1252
}

func (e encoding) isUTF16() bool { return e == utf16LE || e == utf16BE }

// unit returns the UTF-16 code unit at the start of data.
func (e encoding) unit(data []byte) rune {
	if e == utf16LE {
		return rune(binary.LittleEndian.Uint16(data))
	}
	return rune(binary.BigEndian.Uint16(data))
}

// next returns the first character of data, and its size in bytes.
func (e encoding) next(data []byte) (r rune, size int) {
	switch {
	case !e.isUTF16():
		if r, size = utf8.DecodeRune(data); size == 1 {
			r = charmap.Windows1252.DecodeByte(data[0])
		}
		return r, size
	case len(data) < 2:
		return utf8.RuneError, len(data)
	case !utf16.IsSurrogate(e.unit(data)):
		return e.unit(data), 2
	case len(data) >= 4:
		if r = utf16.DecodeRune(e.unit(data), e.unit(data[2:])); r != utf8.RuneError {
			return r, 4
		}
	}
	return utf8.RuneError, 2
}

// decode reports false for binary data: data with NUL, or with control characters if it is not valid UTF-8.
func (e encoding) decode(data []byte) (text string, isText bool) {
	if !e.isUTF16() && utf8.Valid(data) {
		return string(data), bytes.IndexByte(data, 0) < 0
	}
	var decoded strings.Builder
	for len(data) > 0 {
		r, size := e.next(data)
		if r < ' ' && !unicode.IsSpace(r) && r != '\x1b' && r != '\x1a' { // colours in a log, and the end of a DOS file
			return "", false
		}
		decoded.WriteRune(r)
		data = data[size:]
	}
	return decoded.String(), true
}

// decodeFile is decode for the whole content of a file.
func decodeFile(data []byte) (text string, isText bool) { return encodingOf(data).decode(data) }

// encode fails if the encoding lacks one of the characters.
func (e encoding) encode(text string) (data []byte, _ error) {
	if e == utf8Text {
		return []byte(text), nil
	}
	for _, r := range text {
		if e == windows1252 {
			b, ok := charmap.Windows1252.EncodeRune(r)
			if !ok {
				return nil, errs.Invalidf("the file's encoding is %s, which lacks %q; avoid that character, or write the whole file with exact to store it as UTF-8", e, r)
			}
			data = append(data, b)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			if e == utf16LE {
				data = binary.LittleEndian.AppendUint16(data, unit)
			} else {
				data = binary.BigEndian.AppendUint16(data, unit)
			}
		}
	}
	return data, nil
}

// sizeOf returns how many bytes at the start of data decode to text.
func (e encoding) sizeOf(text string, data []byte) (size int) {
	for range text {
		_, n := e.next(data[size:])
		size += n
	}
	return size
}

// lines returns how many whole lines data starts with, up to limit, and the offset after the last of those lines.
func (e encoding) lines(data []byte, limit uint32) (count uint32, end int) {
	for at := 0; count < limit && at < len(data); {
		r, size := e.next(data[at:])
		at += size
		if r == '\n' {
			count, end = count+1, at
		}
	}
	return count, end
}

// wholeCharacters removes an incomplete character from the end of data.
func (e encoding) wholeCharacters(data []byte) []byte {
	if e.isUTF16() {
		data = data[:len(data)&^1]
		if last := len(data) - 2; last >= 0 && e.unit(data[last:])&0xfc00 == 0xd800 { // the first half of a pair
			return data[:last]
		}
		return data
	}
	for i := len(data) - 1; i >= max(0, len(data)-utf8.UTFMax); i-- {
		if utf8.RuneStart(data[i]) && !utf8.FullRune(data[i:]) {
			return data[:i]
		}
	}
	return data
}

// splitsCharacter reports whether an offset into data is inside a character.
func (e encoding) splitsCharacter(data []byte, offset int) bool {
	at := 0
	for at < offset {
		_, size := e.next(data[at:])
		at += size
	}
	return at > offset
}

// toCRLF gives every line of a text the ending CRLF.
var toCRLF = strings.NewReplacer("\r\n", "\r\n", "\n", "\r\n")

// hasOnlyCRLF reports whether a text has line ends, and all of them are CRLF.
func hasOnlyCRLF(text string) bool {
	lines := strings.Count(text, "\n")
	return lines > 0 && lines == strings.Count(text, "\r\n")
}

// storeLike encodes the new text of a file as its old content was: with the same encoding, byte order
// mark and line ends. It also names those of the three that make the result differ from text.
func storeLike(old []byte, text string) (data []byte, kept []string, _ error) {
	e := encodingOf(old)
	oldText, isText := e.decode(old)
	if !isText {
		return []byte(text), nil, nil
	}
	if converted := toCRLF.Replace(text); hasOnlyCRLF(oldText) && converted != text {
		text, kept = converted, append(kept, "CRLF")
	}
	if strings.HasPrefix(oldText, byteOrderMark) && !strings.HasPrefix(text, byteOrderMark) {
		text, kept = byteOrderMark+text, append(kept, "byte order mark")
	}
	data, err := e.encode(text)
	if string(data) != text {
		kept = append(kept, string(e))
	}
	return data, kept, err
}
