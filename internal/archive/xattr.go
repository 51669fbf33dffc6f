package archive

import (
	"archive/tar"
	"errors"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	xattrRecord = "SCHILY.xattr."
	// capabilityXattr grants privileges, as a set-id bit does.
	capabilityXattr = "security.capability"
	// portableXattrBytes is the xattrSize that fits in one block of ext4.
	portableXattrBytes = 4000
)

// The key of a PAX record cannot contain "=". These are the escapes of GNU tar.
var (
	escapeXattr   = strings.NewReplacer("%", "%25", "=", "%3D")
	unescapeXattr = strings.NewReplacer("%25", "%", "%3D", "=")
)

// xattrRecords returns the extended attributes of a file, with its ACLs, as PAX records.
func xattrRecords(path string) (map[string]string, error) {
	records := map[string]string{}
	names, err := readSized(func(b []byte) (int, error) { return unix.Llistxattr(path, b) })
	if errors.Is(err, unix.ENOTSUP) {
		return records, nil
	}
	for names != "" && err == nil {
		var name string
		name, names, _ = strings.Cut(names, "\x00")
		records[xattrRecord+escapeXattr.Replace(name)], err = readSized(func(b []byte) (int, error) { return unix.Lgetxattr(path, name, b) })
	}
	return records, err
}

// readSized makes a system call that returns the size of its result if it gets no buffer.
func readSized(call func([]byte) (int, error)) (string, error) {
	size, err := call(nil)
	if err != nil || size == 0 {
		return "", err
	}
	buffer := make([]byte, size)
	if size, err = call(buffer); err != nil {
		return "", err
	}
	return string(buffer[:size]), nil
}

// xattrsOf returns the extended attributes that an entry is to get.
func (x *extractor) xattrsOf(h *tar.Header) map[string]string {
	if len(h.PAXRecords) == 0 {
		return nil
	}
	xattrs := map[string]string{}
	for key, value := range h.PAXRecords {
		name, ok := strings.CutPrefix(key, xattrRecord)
		if ok && name != capabilityXattr && (x.exact || strings.HasPrefix(name, "user.")) {
			// The copies let go of the rest of the header.
			xattrs[strings.Clone(unescapeXattr.Replace(name))] = strings.Clone(value)
		}
	}
	if !x.exact {
		if xattrSize(xattrs) > portableXattrBytes {
			return nil
		}
		return xattrs
	}
	for _, kind := range []string{"access", "default"} {
		name, text := "system.posix_acl_"+kind, h.PAXRecords["SCHILY.acl."+kind]
		if text == "" || xattrs[name] != "" {
			continue
		}
		if acl, err := encodeACL(text); err == nil {
			xattrs[name] = string(acl)
		} else {
			x.lostXattrs++
		}
	}
	return xattrs
}

func xattrSize(xattrs map[string]string) (size int) {
	const overhead = 24
	for name, value := range xattrs {
		size += overhead + len(name) + len(value)
	}
	return size
}

// setXattrs goes on, as cp -a does, without those that the filesystem cannot hold.
func (x *extractor) setXattrs(path string, xattrs map[string]string) error {
	for name, value := range xattrs {
		err := unix.Lsetxattr(path, name, []byte(value), 0)
		// ext4 also returns ENOSPC for a value that is too large.
		if errors.Is(err, unix.EIO) || errors.Is(err, unix.ENOSPC) && isFull(filepath.Dir(path)) {
			return err
		} else if err != nil {
			x.lostXattrs++
		}
	}
	return nil
}

func isFull(dir string) bool {
	var space unix.Statfs_t
	return unix.Statfs(dir, &space) != nil || space.Bavail == 0
}
