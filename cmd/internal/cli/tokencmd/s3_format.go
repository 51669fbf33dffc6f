//go:build linux

package tokencmd

import (
	"strconv"
	"strings"

	"agentdrive/metaserver/meta"
)

// s3Key is the result of `drive s3-key`.
type s3Key struct {
	Endpoint string       `json:"endpoint"`
	Region   string       `json:"region"`
	Bucket   string       `json:"bucket"`
	Access   string       `json:"access_key_id"`
	Secret   string       `json:"secret_access_key"`
	ID       meta.TokenID `json:"id"`
	Expires  int64        `json:"expires"`
}

// s3Formats are the settings of clients, by the value of --format.
var s3Formats = map[string]string{
	// Variables that are left from other credentials would override these, or be sent with them.
	"env": `export AWS_ENDPOINT_URL='{endpoint}'
export AWS_ACCESS_KEY_ID={access}
export AWS_SECRET_ACCESS_KEY={secret}
export AWS_REGION={region}
export AWS_DEFAULT_REGION={region}
export AWS_ALLOW_HTTP={plain}
unset AWS_SESSION_TOKEN AWS_SECURITY_TOKEN AWS_CREDENTIAL_EXPIRATION AWS_PROFILE AWS_ENDPOINT_URL_S3`,

	"rclone": `[{bucket}]
type = s3
provider = Other
endpoint = {endpoint}
region = {region}
access_key_id = {access}
secret_access_key = {secret}
list_url_encode = true`,

	"duckdb": `CREATE OR REPLACE SECRET "{bucket}" (
  TYPE s3, SCOPE 's3://{bucket}/', ENDPOINT '{host}', URL_STYLE 'path', USE_SSL {tls}, REGION '{region}',
  KEY_ID '{access}',
  SECRET '{secret}'
);`,

	"delta-rs": `{
  "AWS_ENDPOINT_URL": "{endpoint}",
  "AWS_ALLOW_HTTP": "{plain}",
  "AWS_REGION": "{region}",
  "AWS_ACCESS_KEY_ID": "{access}",
  "AWS_SECRET_ACCESS_KEY": "{secret}",
  "conditional_put": "etag"
}`,

	"terraform": `bucket                      = "{bucket}"
endpoints                   = { s3 = "{endpoint}" }
region                      = "{region}"
access_key                  = "{access}"
secret_key                  = "{secret}"
use_path_style              = true
use_lockfile                = true
skip_credentials_validation = true
skip_metadata_api_check     = true
skip_region_validation      = true
skip_requesting_account_id  = true`,
}

func (k s3Key) settings(format string) string {
	scheme, host, _ := strings.Cut(k.Endpoint, "://")
	return strings.NewReplacer(
		"{endpoint}", k.Endpoint, "{host}", host, "{tls}", strconv.FormatBool(scheme == "https"), "{plain}", strconv.FormatBool(scheme != "https"),
		"{region}", k.Region, "{bucket}", k.Bucket, "{access}", k.Access, "{secret}", k.Secret,
	).Replace(s3Formats[format])
}
