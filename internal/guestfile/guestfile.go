// Package guestfile keeps the small first process of sandboxes in a file beside the program that embeds it.
//
// The file has its program's modification time. So it is ignored once that program has been replaced by
// one without a guest, or by a release that does not know the file.
package guestfile

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strings"

	"github.com/klauspost/compress/gzip"
)

// Suffix follows the program's name in that of its guest.
const Suffix = "-guest"

// Find returns the path of a program's guest, and whether that file belongs to the program.
func Find(program string) (string, bool) {
	name := program + Suffix
	whole, err := os.Stat(program)
	if err != nil {
		return name, false
	}
	guest, err := os.Stat(name)
	return name, err == nil && guest.ModTime().Equal(whole.ModTime())
}

// Publish unpacks a program's guest, and returns its path. A file that is already right stays, so that
// old and new sandboxes share its pages. Any other is replaced by rename, and its processes keep it.
//
// Nothing is synced: the content is compared before each use by a new control plane.
func Publish(program, compressed string) (string, error) {
	whole, err := os.Stat(program)
	if err != nil {
		return "", err
	}
	code, err := unpack(compressed)
	if err != nil {
		return "", err
	}
	name, found := Find(program)
	if found {
		if old, err := os.ReadFile(name); err == nil && bytes.Equal(old, code) {
			return name, nil
		}
	}
	next := name + ".new"
	if err := os.WriteFile(next, code, 0o755); err != nil {
		return "", errors.Join(err, os.RemoveAll(next))
	}
	if err := os.Chmod(next, 0o755); err != nil { // whatever the umask is
		return "", err
	}
	if err := os.Chtimes(next, whole.ModTime(), whole.ModTime()); err != nil {
		return "", err
	}
	return name, os.Rename(next, name)
}

func unpack(compressed string) ([]byte, error) {
	r, err := gzip.NewReader(strings.NewReader(compressed))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}
