package s3

import (
	"os"
	"testing"
)

func TestEndpointOfTheDefaultProfile(t *testing.T) {
	file := t.TempDir() + "/config"
	if err := os.WriteFile(file, []byte("[default]\nendpoint_url = http://127.0.0.1:1\n[profile lake]\nendpoint_url = http://127.0.0.1:2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("AWS_CONFIG_FILE", file)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	for _, name := range []string{"AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID"} {
		t.Setenv(name, "")
	}
	for profile, want := range map[string]string{"": "http://127.0.0.1:1", "lake": "http://127.0.0.1:2"} {
		t.Setenv("AWS_PROFILE", profile)
		if s, err := (Service{}).Resolve(); err != nil || s.Endpoint != want {
			t.Errorf("profile %q: %+v, %v", profile, s, err)
		}
	}
}
