package clients

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"agentdrive/bench/cluster"
)

// fetchObject makes a request with a bearer token, and returns the status and the body.
func fetchObject(t *testing.T, method, url, token string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "bearer "+token) // the scheme has any letter case
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.Status + " " + string(body)
}

// driveBuckets covers the control plane's S3 endpoint with each kind of credential.
func driveBuckets(t *testing.T, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	api := b.env["BL_API_URL"]
	var drive struct{ State struct{ S3URL string } }
	b.ask("POST", api+"/drives", `{"metadata":{"name":"bucket"},"spec":{}}`, &drive)
	var account struct {
		ID string `json:"client_id"`
	}
	b.ask("POST", api+"/service_accounts", `{"name":"loader"}`, &account)
	keys := api + "/service_accounts/" + account.ID + "/api_keys"
	var key struct{ ID, APIKey string }
	b.ask("POST", keys, `{"name":"s3"}`, &key)
	var bearer struct {
		Token string `json:"access_token"`
	}
	bl{t: t, env: map[string]string{"BL_API_KEY": key.APIKey}}.ask("POST", api+"/drives/bucket/access-token", "", &bearer)

	endpoint := strings.TrimSuffix(drive.State.S3URL, "/bucket")
	put := func(access, secret, name, wantCode string) {
		t.Helper()
		s3, err := minio.New(strings.TrimPrefix(endpoint, "http://"), &minio.Options{Creds: credentials.NewStaticV4(access, secret, ""), Region: "local"})
		if err == nil {
			_, err = s3.PutObject(t.Context(), "bucket", name, strings.NewReader(name), int64(len(name)), minio.PutObjectOptions{})
		}
		if minio.ToErrorResponse(err).Code != wantCode || wantCode == "" && err != nil {
			t.Errorf("put %s: %v, want %q", name, err, wantCode)
		}
	}
	get := func(path, want string) {
		t.Helper()
		if got := fetchObject(t, "GET", endpoint+path, bearer.Token); !strings.Contains(got, want) {
			t.Errorf("get %s: %s, want %s", path, got, want)
		}
	}
	permit := func(rule string) {
		b.ask("PUT", api+"/drives/bucket", `{"metadata":{},"spec":{"permissions":[`+rule+`]}}`, nil)
	}

	put(key.ID, key.APIKey, "sandboxes/a", "") // looks like a route of the gateway
	put(key.ID, "wrong", "b", "SignatureDoesNotMatch")
	put("unknown", key.APIKey, "b", "InvalidAccessKeyId")
	get("/bucket/sandboxes/a", "200 OK sandboxes/a")
	get("/", "<Name>bucket</Name>")
	do(t, c, "drive", "create", "other-bucket")
	get("/other-bucket", "AccessDenied")

	permit(`{"labels":{"blaxel-type":"service-account","blaxel-name":"loader"},"mode":"read","path":"/sandboxes"}`)
	get("/bucket/a", "200 OK sandboxes/a")
	put(key.ID, key.APIKey, "b", "AccessDenied")
	permit(`{"labels":{"team":"a"}}`)
	get("/bucket/a", "AccessDenied")
	put(key.ID, key.APIKey, "b", "AccessDenied")

	own := read[struct {
		Access string `json:"access_key_id"`
		Secret string `json:"secret_access_key"`
	}](t, c, "drive", "s3-key", "bucket")
	put(own.Access, own.Secret, "b", "")
	do(t, c, "token", "revoke", "bucket", "--id", own.Access)
	put(own.Access, own.Secret, "b", "AccessDenied")

	permit("")
	get("/bucket/b", "200 OK b")
	fetchObject(t, "DELETE", keys+"/"+key.ID, b.env["BL_API_KEY"])
	put(key.ID, key.APIKey, "c", "InvalidAccessKeyId")
	get("/bucket/b", "AccessDenied")
	fetchObject(t, "DELETE", api+"/service_accounts/"+account.ID, b.env["BL_API_KEY"])
	get("/bucket/b", "AccessDenied")

	b.ask("POST", api+"/drives/bucket/access-token", "", &bearer)
	get("/bucket/b", "200 OK b")
	b.ask("DELETE", api+"/drives/bucket", "", nil)
	do(t, c, "drive", "create", "bucket")
	get("/bucket", "AccessDenied")
}
