package gitpatch

import (
	"bytes"
	"compress/zlib"
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

const (
	base85 = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz!#$%&()*+-;<=>?@^_`{|}~"
	// lineLengths has the letter for a line of 1 to 52 bytes.
	lineLengths = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
)

// binaryPatch has both contents whole, so that it can be applied in reverse too.
func binaryPatch(old, new file, before, after []byte) string {
	return fmt.Sprintf("index %x..%x\nGIT binary patch\n%s%s", old.objectID(before), new.objectID(after), literal(after), literal(before))
}

// objectID is zero for a file that does not exist. git checks it before and after applying.
func (f file) objectID(content []byte) (id [sha1.Size]byte) {
	if f.mode == 0 {
		return id
	}
	return sha1.Sum(append(fmt.Appendf(nil, "blob %d\x00", len(content)), content...))
}

func literal(content []byte) string {
	var compressed bytes.Buffer
	w := zlib.NewWriter(&compressed)
	_, _ = w.Write(content) // a buffer does not fail
	_ = w.Close()
	var text strings.Builder
	fmt.Fprintf(&text, "literal %d\n", len(content))
	for line := range slices.Chunk(compressed.Bytes(), len(lineLengths)) {
		text.WriteByte(lineLengths[len(line)-1])
		for group := range slices.Chunk(line, 4) {
			var padded [4]byte
			copy(padded[:], group)
			for n, unit := binary.BigEndian.Uint32(padded[:]), uint32(85*85*85*85); unit > 0; unit /= 85 {
				text.WriteByte(base85[n/unit%85])
			}
		}
		text.WriteByte('\n')
	}
	return text.String() + "\n"
}
