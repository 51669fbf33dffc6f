package meta

import (
	"fmt"
	"strings"

	"agentdrive/internal/errs"
)

// MaxDriveName is the longest name of a drive, in bytes.
const MaxDriveName = 63

// CheckDriveName says whether name can name a drive: lower-case letters,
// digits and inner hyphens, at most MaxDriveName bytes, as in DNS labels.
func CheckDriveName(name string) error {
	bad := name == "" || len(name) > MaxDriveName || strings.HasPrefix(name, "-") || strings.HasSuffix(name, "-")
	for _, r := range name {
		if !(r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '-') {
			bad = true
		}
	}
	if bad {
		kind := errs.Invalid
		if len(name) > MaxDriveName {
			kind, name = errs.NameTooLong, name[:MaxDriveName]+"..."
		}
		return errs.E("drive.name", kind, fmt.Sprintf("%q cannot name a drive", name), nil).
			WithHint(fmt.Sprintf("use 1 to %d lower-case letters, digits and inner hyphens", MaxDriveName))
	}
	return nil
}
