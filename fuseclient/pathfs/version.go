package pathfs

import (
	"crypto/md5"
	"fmt"

	"agentdrive/metaserver/meta"
)

// Version differs after every write to a file, and after its replacement. It includes Mtime because
// two forks can reach the same DataVersion. The S3 endpoint stores it, so the formula must not change.
func Version(a meta.Attr) string {
	return fmt.Sprintf("%x", md5.Sum(fmt.Append(nil, uint64(a.Ino), a.Btime, a.DataVersion, a.Size, a.Mtime)))
}
