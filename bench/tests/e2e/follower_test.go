package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/fakemodel"
)

// A follower answers for a model and a bucket while the leader's process is stopped. One with other
// settings leaves that to the leader.
func TestFollowerServesWithoutTheLeader(t *testing.T) {
	cluster.Need(t)
	g := newGrowing(t)
	c, ports := g.c, g.ports[maxServers/2:]
	provider := httptest.NewServer(new(fakemodel.Provider))
	defer provider.Close()
	client, key := &http.Client{Timeout: time.Minute}, ""
	send := func(method, url, body string) string {
		req, err := http.NewRequest(method, "http://"+url, strings.NewReader(body))
		noError(t, err)
		req.Header.Set("Authorization", "Bearer "+key)
		res, err := client.Do(req)
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body)
		return fmt.Sprint(res.StatusCode, " ", string(text))
	}
	want := func(part, method, url, body string) {
		t.Helper()
		if got := send(method, url, body); !strings.Contains(got, part) {
			t.Fatalf("%s %s: want %s, got %s", method, url, part, got)
		}
	}
	replica := func(name, settings string) (pid int, api, gateway string) {
		write(t, c.Root+"/"+name+"/builds.json", settings)
		api, gateway = ports[0], ports[1]
		pid = c.Spawn(name, g.admin("controlplane", "--data", c.Root+"/"+name, "--api", api, "--gateway", gateway, "--peer-listen", ports[2])...)
		ports = ports[3:]
		t.Cleanup(func() {
			noError(t, syscall.Kill(pid, syscall.SIGTERM))
			c.Gone(pid)
		})
		c.Eventually(name, func() bool { return strings.HasPrefix(send("GET", api+"/healthz", ""), "200") })
		return pid, api + "/v0", gateway + "/default"
	}
	allow := fmt.Sprintf(`{"allow": [%q]}`, provider.Listener.Addr())
	leader, _, _ := replica("leader", allow)
	_, api, gateway := replica("follower", allow)
	_, _, other := replica("other", "{}")
	key = strings.TrimSpace(read(t, c.Root+"/leader/controlplane/key"))
	want("200 ", "POST", api+"/integrations/connections", fmt.Sprintf(
		`{"metadata":{"name":"c"},"spec":{"integration":"openai","config":{"endpoint":%q},"secret":{"apiKey":%q}}}`, provider.URL, fakemodel.Key))
	want("200 ", "POST", api+"/models", `{"metadata":{"name":"m"},"spec":{"integrationConnections":["c"],"runtime":{"model":"small"}}}`)
	want("Hello world", "POST", other+"/models/m", "{}")
	want("Hello world", "POST", gateway+"/models/m", "{}")
	c.Eventually("metrics at the leader", func() bool { return strings.Contains(send("GET", api+"/observability/metrics", ""), `"requests":2,`) })

	var account struct {
		Client     string `json:"client_id"`
		ID, APIKey string
	}
	create := func(path string) {
		noError(t, json.Unmarshal([]byte(strings.TrimPrefix(send("POST", api+path, `{"name":"loader"}`), "200 ")), &account))
	}
	create("/service_accounts")
	keys := "/service_accounts/" + account.Client + "/api_keys"
	create(keys)
	put := func(wantCode string) {
		t.Helper()
		putAndGetObject(t, strings.TrimSuffix(gateway, "/default"), credentials.NewStaticV4(account.ID, account.APIKey, ""), wantCode)
	}
	put("NoSuchBucket")
	c.Eventually("S3 metrics at the leader", func() bool {
		return strings.Contains(send("GET", strings.TrimSuffix(api, "/v0")+"/metrics", ""), "agentdrive_s3_endpoint_requests_total 1\n")
	})

	noError(t, syscall.Kill(leader, syscall.SIGSTOP))
	defer syscall.Kill(leader, syscall.SIGCONT)
	for range 20 {
		want("Hello world", "POST", gateway+"/models/m", "{}")
	}
	g.do("drive", "create", "bucket")
	put("")
	noError(t, syscall.Kill(leader, syscall.SIGCONT))
	want("200 ", "PUT", api+"/drives/bucket", `{"metadata":{},"spec":{"permissions":[{"labels":{"team":"a"}}]}}`)
	put("AccessDenied")
	want("200 ", "DELETE", api+keys+"/"+account.ID, "")
	put("InvalidAccessKeyId")
	want("200 ", "POST", api+"/policies",
		`{"metadata":{"name":"p"},"spec":{"type":"maxToken","maxTokens":{"granularity":"month","step":1200,"total":15}}}`)
	want("200 ", "PUT", api+"/models/m", `{"spec":{"policies":["p"]}}`)
	want("Hello world", "POST", gateway+"/models/m", "{}")
	want("POLICY_VIOLATION", "POST", other+"/models/m", "{}")
	want("POLICY_VIOLATION", "POST", gateway+"/models/m", "{}")
}

// putAndGetObject expects the put to fail with wantCode, unless that is empty.
func putAndGetObject(t *testing.T, endpoint string, keys *credentials.Credentials, wantCode string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	s3, err := minio.New(endpoint, &minio.Options{Creds: keys, Region: "local"})
	noError(t, err)
	text := strings.Repeat("block", 2000)
	_, err = s3.PutObject(ctx, "bucket", "models/a", strings.NewReader(text), int64(len(text)), minio.PutObjectOptions{})
	if minio.ToErrorResponse(err).Code != wantCode {
		t.Fatalf("put: %v, want %q", err, wantCode)
	} else if wantCode != "" {
		return
	}
	noError(t, err)
	object, err := s3.GetObject(ctx, "bucket", "models/a", minio.GetObjectOptions{})
	noError(t, err)
	defer object.Close()
	if got, err := io.ReadAll(object); string(got) != text {
		t.Fatalf("got %d bytes: %v", len(got), err)
	}
}
