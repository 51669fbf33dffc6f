// Package gitpatch formats the changes of a drive as git does, so that `git apply` accepts them.
//
// This package is not a supported API.
package gitpatch

import (
	"bytes"
	"cmp"
	"fmt"
	"strings"

	"github.com/aymanbagabas/go-udiff"

	"agentdrive/metaserver/meta"
)

// Reader returns the content of a file, or the target of a link, on the old or the new side.
type Reader func(old bool) ([]byte, error)

// Format returns the patch of one change. It is empty for what git does not record, such as
// directories and owners. Large files are only named.
func Format(c meta.PathChange, read Reader) (string, error) {
	old, new := file{c.Path, gitMode(c.Old.Mode), c.Old.Size}, file{c.Path, gitMode(c.New.Mode), c.New.Size}
	if c.Kind == meta.DiffRenamed {
		old.path = c.OldPath
	}
	if old.mode&meta.ModeType == new.mode&meta.ModeType {
		return format(old, new, c.Written, read)
	}
	removal, removalErr := format(old, file{path: old.path}, true, read)
	addition, err := format(file{path: new.path}, new, true, read)
	return removal + addition, cmp.Or(removalErr, err)
}

type file struct {
	path []byte
	mode uint32 // 0 if it does not exist for git
	size uint64
}

func gitMode(mode uint32) uint32 {
	switch kind := mode & meta.ModeType; {
	case kind == meta.ModeSymlink:
		return kind
	case kind != meta.ModeRegular:
		return 0
	case mode&0o100 != 0:
		return kind | 0o755
	}
	return meta.ModeRegular | 0o644
}

// name returns the relative path after a prefix, quoted as in C if necessary.
func (f file) name(prefix string) string {
	var escaped strings.Builder
	plain := prefix + string(f.path[1:])
	for _, b := range []byte(plain) {
		if b < ' ' || b > '~' || b == '"' || b == '\\' {
			fmt.Fprintf(&escaped, `\%03o`, b)
		} else {
			escaped.WriteByte(b)
		}
	}
	if strings.ContainsAny(escaped.String(), `\ `) {
		return `"` + escaped.String() + `"`
	}
	return plain
}

func (f file) label(prefix string) string {
	if f.mode == 0 {
		return "/dev/null"
	}
	return f.name(prefix)
}

func (f file) content(read Reader, old bool) ([]byte, error) {
	if f.size == 0 {
		return nil, nil
	}
	return read(old)
}

func format(old, new file, written bool, read Reader) (_ string, err error) {
	var header, body string
	switch {
	case old.mode == 0 && new.mode == 0:
		return "", nil
	case old.mode == 0:
		header = fmt.Sprintf("new file mode %o\n", new.mode)
	case new.mode == 0:
		header = fmt.Sprintf("deleted file mode %o\n", old.mode)
	case old.mode != new.mode:
		header = fmt.Sprintf("old mode %o\nnew mode %o\n", old.mode, new.mode)
	}
	if !bytes.Equal(old.path, new.path) {
		header += fmt.Sprintf("rename from %s\nrename to %s\n", old.name(""), new.name(""))
	}
	if written {
		body, err = hunks(old, new, read)
	}
	if header+body == "" {
		return "", err
	}
	return fmt.Sprintf("diff --git %s %s\n%s%s", old.name("a/"), new.name("b/"), header, body), err
}

func hunks(old, new file, read Reader) (string, error) {
	if max(old.size, new.size) > meta.MaxReadFile {
		// Without an index line, git would skip such a file instead of refusing the patch.
		return fmt.Sprintf("index 0000000..0000000\nBinary files %s and %s differ\n", old.label("a/"), new.label("b/")), nil
	}
	before, oldErr := old.content(read, true)
	after, newErr := new.content(read, false)
	if err := cmp.Or(oldErr, newErr); err != nil || bytes.Equal(before, after) {
		return "", err
	}
	if bytes.IndexByte(before, 0) >= 0 || bytes.IndexByte(after, 0) >= 0 {
		return binaryPatch(old, new, before, after), nil
	}
	return udiff.Unified(old.label("a/"), new.label("b/"), string(before), string(after)), nil
}
