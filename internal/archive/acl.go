package archive

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"os/user"
	"slices"
	"strconv"
	"strings"
)

// aclEntry is struct posix_acl_xattr_entry of Linux.
type aclEntry struct {
	Tag, Permissions uint16
	ID               uint32
}

const aclVersion = 2

var (
	aclTags      = map[string]uint16{"user": 0x01, "group": 0x04, "mask": 0x10, "other": 0x20}
	namedACLTags = map[string]uint16{"user": 0x02, "group": 0x08}
)

// encodeACL converts the text that tar --acls stores to the value of an extended attribute.
func encodeACL(text string) ([]byte, error) {
	var entries []aclEntry
	for line := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || r == '\n' }) {
		e, err := parseACLEntry(line)
		if err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}
	slices.SortFunc(entries, func(a, b aclEntry) int { return cmp.Or(cmp.Compare(a.Tag, b.Tag), cmp.Compare(a.ID, b.ID)) })
	return binary.Append(binary.LittleEndian.AppendUint32(nil, aclVersion), binary.LittleEndian, entries)
}

// parseACLEntry reads KIND:NAME:rwx, to which bsdtar adds :ID. The kernel rejects an unknown kind.
func parseACLEntry(line string) (e aclEntry, err error) {
	line, _, _ = strings.Cut(line, "#")
	fields := strings.Split(strings.TrimSpace(line), ":")
	if len(fields) < 3 {
		return e, fmt.Errorf("invalid ACL entry %q", line)
	}
	for bit, letter := range "xwr" {
		if strings.ContainsRune(fields[2], letter) {
			e.Permissions |= 1 << bit
		}
	}
	kind, name := fields[0], fields[1]
	if name == "" {
		e.Tag = aclTags[kind]
		return e, nil
	}
	if len(fields) > 3 {
		name = fields[3]
	}
	id, err := strconv.ParseUint(name, 10, 32)
	if err != nil {
		id, err = strconv.ParseUint(lookUpID(kind, name), 10, 32)
	}
	e.Tag, e.ID = namedACLTags[kind], uint32(id)
	return e, err
}

// lookUpID returns "" for a user or group that this host does not have.
func lookUpID(kind, name string) string {
	if kind == "group" {
		if g, err := user.LookupGroup(name); err == nil {
			return g.Gid
		}
	} else if u, err := user.Lookup(name); err == nil {
		return u.Uid
	}
	return ""
}
