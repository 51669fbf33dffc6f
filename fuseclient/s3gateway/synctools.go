package s3gateway

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
)

// When an ETag is not an MD5, rclone and s3cmd send a HEAD for the hash in their own metadata. If
// that is missing too, they compare only sizes and report success. Computing it reads the whole
// file, which the HEAD of other clients must not wait for, so the User-Agent decides.

// addSyncMetadata adds what the requesting tool would have stored with the file, unless it is there.
func addSyncMetadata(metadata map[string]string, r *request, o object) error {
	if !o.IsRegular() {
		return nil
	}
	needsMD5 := r.in.Method == http.MethodHead && !o.hasMD5()
	switch agent := r.in.UserAgent(); {
	case strings.HasPrefix(agent, "rclone/"):
		if t := o.modifiedNanos(); metadata["mtime"] == "" && t >= 0 { // Last-Modified hides a second change within a second
			metadata["mtime"] = fmt.Sprintf("%d.%09d", t/1e9, t%1e9)
		}
		if needsMD5 && metadata["md5chksum"] == "" {
			sum, err := r.bucket.md5Of(o, o.length())
			metadata["md5chksum"] = base64.StdEncoding.EncodeToString(sum[:])
			return err
		}
	case agent == "": // s3cmd sends none
		if stored := metadata["s3cmd-attrs"]; needsMD5 && !strings.Contains(stored, "md5:") {
			sum, err := r.bucket.md5Of(o, o.length())
			metadata["s3cmd-attrs"] = strings.TrimSuffix(fmt.Sprintf("md5:%x/%s", sum, stored), "/")
			return err
		}
	}
	return nil
}
