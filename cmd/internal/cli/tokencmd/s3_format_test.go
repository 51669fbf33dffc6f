//go:build linux

package tokencmd

import (
	"encoding/json"
	"strings"
	"testing"
)

// TestS3Tools of bench/tests/clients uses the formats env and rclone with their clients.
func TestS3FormatsFollowTheEndpoint(t *testing.T) {
	for scheme, tls := range map[string]bool{"http": false, "https": true} {
		k := s3Key{Endpoint: scheme + "://127.0.0.1:7402", Region: "auto", Bucket: "demo", Access: "the-id", Secret: "the-secret"}
		var options struct {
			Endpoint  string `json:"AWS_ENDPOINT_URL"`
			AllowHTTP bool   `json:"AWS_ALLOW_HTTP,string"`
		}
		if err := json.Unmarshal([]byte(k.settings("delta-rs")), &options); err != nil || options.Endpoint != k.Endpoint || options.AllowHTTP == tls {
			t.Errorf("delta-rs over %s: %+v, %v", scheme, options, err)
		}
		for format, own := range map[string][]string{
			"delta-rs":  {`"conditional_put": "etag"`},
			"duckdb":    {"ENDPOINT '127.0.0.1:7402'", "URL_STYLE 'path'", map[bool]string{false: "USE_SSL false", true: "USE_SSL true"}[tls]},
			"terraform": {`s3 = "` + k.Endpoint + `"`, "use_path_style = true", "skip_credentials_validation = true", "skip_requesting_account_id = true"},
		} {
			got := strings.Join(strings.Fields(k.settings(format)), " ")
			for _, want := range append(own, k.Access, k.Secret) {
				if !strings.Contains(got, want) {
					t.Errorf("%s lacks %s: %s", format, want, got)
				}
			}
		}
	}
}
