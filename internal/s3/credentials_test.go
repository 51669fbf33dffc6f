package s3

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"agentdrive/internal/errs"
)

func TestSourcesOfCredentials(t *testing.T) {
	var metadataRequests atomic.Int32
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("Action") == "AssumeRoleWithWebIdentity" {
			fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult><Credentials>
				<AccessKeyId>%s with %s</AccessKeyId><SecretAccessKey>s</SecretAccessKey><Expiration>2100-01-01T00:00:00Z</Expiration>
				</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, r.FormValue("RoleArn"), r.FormValue("WebIdentityToken"))
			return
		}
		metadataRequests.Add(1)
		if strings.HasSuffix(r.URL.Path, "/role") {
			fmt.Fprint(w, `{"Code": "Success", "AccessKeyId": "instance", "SecretAccessKey": "s", "Expiration": "2100-01-01T00:00:00Z"}`)
		} else {
			fmt.Fprint(w, "role")
		}
	}))
	defer issuer.Close()
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Chdir(t.TempDir())
	t.Setenv("AWS_CONFIG_FILE", "config")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", "credentials")
	t.Setenv("AWS_ENDPOINT_URL_STS", issuer.URL)
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", issuer.URL)
	write := func(name, text string) {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	want := func(profile, key string) {
		t.Helper()
		got, err := (&provider{service: Service{Endpoint: issuer.URL, Profile: profile}}).Retrieve()
		if got.AccessKeyID != key || errs.Is(err, errs.Usage) != (key == "") || strings.Contains(fmt.Sprint(err), "hunter2") {
			t.Errorf("the profile %q has the key %q, want %q: %v", profile, got.AccessKeyID, key, err)
		}
	}
	write("token", "jwt")
	write("config", "[profile web]\nrole_arn = reader\nweb_identity_token_file = token\n[profile host]\ncredential_source = Ec2InstanceMetadata\n")
	want("", "")
	want("web", "reader with jwt")
	if metadataRequests.Load() > 0 {
		t.Error("the metadata service was asked without a profile that names it")
	}
	want("host", "instance")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	want("host", "")
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", "token")
	t.Setenv("AWS_ROLE_ARN", "pod")
	want("", "pod with jwt")
	t.Setenv("AWS_ACCESS_KEY_ID", "tier")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "hunter2")
	want("", "tier")
	want("lake", "")
	write("credentials", "[lake]\naws_access_key_id = file\naws_secret_access_key = hunter2\n")
	want("lake", "file")
	write("credentials", "[Lake]\nAWS_ACCESS_KEY_ID = Capitals\nAws_Secret_Access_Key = hunter2\n")
	want("Lake", "Capitals")
	want("lake", "")
	write("credentials", "[lake]\nhunter2\n")
	want("lake", "")
}
