package drive

import (
	"testing"

	"agentdrive/controlplane/identity"
)

func TestBucketHasTheCreationTimeOfItsDrive(t *testing.T) {
	f := setup(t)
	if _, err := f.cluster.Ensure(t.Context(), "work"); err != nil {
		t.Fatal(err)
	}
	buckets, err := f.Buckets(t.Context(), S3Caller{Principal: identity.Principal{Workspace: "default"}})
	if err != nil || len(buckets) != 1 {
		t.Fatal(buckets, err)
	}
	drive, err := f.Drives.Get(t.Context(), "default", "work")
	if err != nil {
		t.Fatal(err)
	}
	if got, want := buckets[0].Drive.Created, drive.Meta.CreatedAt.UnixNano(); got != want {
		t.Errorf("created at %d, want %d", got, want)
	}
}
