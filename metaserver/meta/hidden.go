package meta

import "strings"

const (
	hiddenDrivePrefix = "agentdrive---"
	// HiddenDriveIDLen is the length of the id in the name of a hidden drive.
	HiddenDriveIDLen = 16
)

// HiddenDrive returns the name of a drive that stores something else, such as a
// volume. Drive lists omit it.
func HiddenDrive(id string) string { return hiddenDrivePrefix + id }

// IsHiddenDrive reports whether name has the form that HiddenDrive returns.
func IsHiddenDrive(name string) bool {
	id, ok := strings.CutPrefix(name, hiddenDrivePrefix)
	return ok && len(id) == HiddenDriveIDLen
}
