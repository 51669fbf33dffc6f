package rules

import (
	"encoding/binary"
	"testing"
)

// aclOf encodes pairs of tag and permissions.
func aclOf(pairs ...uint16) []byte {
	b := binary.LittleEndian.AppendUint32(nil, aclVersion)
	for i := 0; i < len(pairs); i += 2 {
		b = binary.LittleEndian.AppendUint64(b, uint64(pairs[i])|uint64(pairs[i+1])<<16)
	}
	return b
}

func TestParseACL(t *testing.T) {
	acl, err := ParseACL(aclOf(aclOwner, 7, aclUser, 6, aclUser, 4, aclOwningGroup, 1, aclMask, 5, aclOther, 0))
	if err != nil || acl.Minimal() || acl.Perm() != 0o750 {
		t.Fatalf("%x, %v", acl, err)
	}
	for name, value := range map[string][]byte{
		"short":       aclOf(aclOwner, 7, aclOwningGroup, 1, aclOther, 0)[:27],
		"no mask":     aclOf(aclOwner, 7, aclUser, 6, aclOwningGroup, 1, aclOther, 0),
		"no other":    aclOf(aclOwner, 7, aclOwningGroup, 1),
		"unordered":   aclOf(aclOwningGroup, 1, aclOwner, 7, aclOther, 0),
		"two owners":  aclOf(aclOwner, 7, aclOwner, 7, aclOwningGroup, 1, aclOther, 0),
		"permissions": aclOf(aclOwner, 8, aclOwningGroup, 1, aclOther, 0),
	} {
		if _, err := ParseACL(value); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func FuzzParseACL(f *testing.F) {
	f.Add(aclOf(aclOwner, 7, aclUser, 6, aclOwningGroup, 1, aclMask, 5, aclOther, 0), uint32(0o640))
	f.Fuzz(func(t *testing.T, value []byte, mode uint32) {
		if acl, _ := ParseACL(value); acl != nil {
			if changed, err := ParseACL(acl.WithMode(mode)); err != nil || changed.Perm() != mode&0o777 {
				t.Errorf("%x with mode %o: %x, %v", value, mode, changed, err)
			}
		}
	})
}
