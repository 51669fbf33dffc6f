package clients

import (
	"testing"

	"agentdrive/bench/cluster"
)

// A program in a sandbox has an identity and reaches the platform, by plain HTTP
// with nothing but its environment; what it may not do is refused.
const inside = `set -e
status() { curl -s -o /tmp/answer -w '%{http_code}' -H "Authorization: Bearer $token" -H 'Content-Type: application/json' "$@"; }
expect() { want=$1; shift; got=$(status "$@"); [ "$got" = "$want" ] || { echo "$got, not $want: $* $(cat /tmp/answer)"; exit 1; }; }
own=$BL_RUN_URL/$BL_WORKSPACE/sandboxes/$BL_NAME
token=
expect 401 $BL_API_URL/drives
expect 401 $own/health
token=$(curl -s -u "$(echo "$BL_CLIENT_CREDENTIALS" | base64 -d)" -d grant_type=client_credentials $BL_API_URL/oauth/token | sed 's/.*"access_token":"\([^"]*\)".*/\1/')
expect 200 $BL_API_URL/sandboxes/$BL_NAME
expect 200 -d '{"metadata":{"name":"inside-work"}}' $BL_API_URL/drives
expect 200 -d '{"driveName":"inside-work","mountPath":"/mnt/work"}' $own/drives/mount
echo hello >/mnt/work/f
expect 200 -d '{"metadata":{"name":"inside-log"},"spec":{"permissions":[{"mode":"read","append":true}]}}' $BL_API_URL/drives
expect 200 -d '{"driveName":"inside-log","mountPath":"/mnt/log"}' $own/drives/mount
echo one >/mnt/log/f
echo two >>/mnt/log/f
if rm /mnt/log/f || echo three >/mnt/log/f; then echo 'more than appended'; exit 1; fi
[ "$(cat /mnt/log/f)" = "$(printf 'one\ntwo')" ]
expect 200 -d '{"name":"s"}' $BL_API_URL/drives/inside-work/snapshots
expect 403 -d '{"targetName":"inside-copy"}' $BL_API_URL/drives/inside-log/fork
expect 403 $BL_API_URL/sandboxes
expect 403 -d '{}' $BL_API_URL/sandboxes
expect 403 -X DELETE $BL_API_URL/drives/inside-work
expect 403 $BL_RUN_URL/$BL_WORKSPACE/sandboxes/another/health
`

func fromInside(t *testing.T, c *cluster.Cluster) {
	do(t, c, "sandbox", "create", "inside", "--memory", "512")
	do(t, c, "sandbox", "exec", "inside", "--", "bash", "-c", inside)
	do(t, c, "sandbox", "delete", "inside")
}
