package s3

import (
	"encoding/xml"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"agentdrive/internal/errs"
)

func serve(t *testing.T, handler http.HandlerFunc) {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL_S3": server.URL, "AWS_REGION": "test",
		"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "not-a-secret", "AWS_SESSION_TOKEN": "",
	} {
		t.Setenv(name, value)
	}
}

func TestArchivedObjects(t *testing.T) {
	serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("list-type") {
			fmt.Fprint(w, `<ListBucketResult>
				<Contents><Key>d/archived</Key><StorageClass>GLACIER</StorageClass></Contents>
				<Contents><Key>d/instant</Key><StorageClass>GLACIER_IR</StorageClass></Contents>
			</ListBucketResult>`)
			return
		}
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, "<Error><Code>InvalidObjectState</Code></Error>")
	})
	var o Objects
	if err := o.Read(t.Context(), "s3://bucket/d/archived", 0, make([]byte, 1)); !errs.Is(err, errs.Corrupt) {
		t.Errorf("a read that no retry can help: %v", err)
	}
	if names, err := o.List(t.Context(), "s3://bucket/d/", "", 10); err != nil || !slices.Equal(names, []string{"instant"}) {
		t.Errorf("listed %q: %v", names, err)
	}
}

// versionedBucket holds the versions of the key "d/a".
type versionedBucket struct {
	versions []string
	locked   bool
}

func (b *versionedBucket) serve(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Has("versions") {
		fmt.Fprint(w, "<ListVersionsResult>")
		for _, v := range b.versions {
			element := map[bool]string{true: "DeleteMarker", false: "Version"}[v == "marker"]
			fmt.Fprintf(w, "<%s><Key>d/a</Key><VersionId>%s</VersionId></%[1]s>", element, v)
		}
		fmt.Fprint(w, "<Version><Key>d/another</Key><VersionId>other</VersionId></Version></ListVersionsResult>")
		return
	}
	var request struct {
		Object []struct{ Key, VersionId string }
	}
	if err := xml.NewDecoder(r.Body).Decode(&request); err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	fmt.Fprint(w, "<DeleteResult>")
	for _, o := range request.Object {
		switch {
		case o.Key != "d/a":
			fmt.Fprint(w, "<Error><Code>WrongKey</Code></Error>")
		case o.VersionId == "":
			b.versions = append(b.versions, "marker")
			fmt.Fprint(w, "<Deleted><Key>d/a</Key><DeleteMarker>true</DeleteMarker></Deleted>")
		case b.locked && o.VersionId != "marker":
			fmt.Fprint(w, "<Error><Key>d/a</Key><Code>AccessDenied</Code></Error>")
		default:
			b.versions = slices.DeleteFunc(b.versions, func(v string) bool { return v == o.VersionId })
		}
	}
	fmt.Fprint(w, "</DeleteResult>")
}

func TestDeleteInVersionedBucket(t *testing.T) {
	for locked, want := range map[bool]string{false: "", true: "1 2 marker"} {
		bucket := &versionedBucket{versions: []string{"1", "2"}, locked: locked}
		serve(t, bucket.serve)
		var log strings.Builder
		o := Objects{Log: slog.New(slog.NewTextHandler(&log, nil))}
		err := o.Delete(t.Context(), "s3://bucket/d/", []string{"a"})
		if got := strings.Join(bucket.versions, " "); err != nil || got != want || (log.Len() > 0) != locked {
			t.Errorf("locked %v: versions %q are left, want %q: %v %s", locked, got, want, err, &log)
		}
	}
}

// fakeGCS is a transport that opens no connection. Like Google Cloud Storage, it has
// no bulk deletion, and answers 404 to the deletion of a missing object.
type fakeGCS struct{ objects []string }

func (g *fakeGCS) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	i := slices.Index(g.objects, path.Base(r.URL.Path))
	switch {
	case r.Method != http.MethodDelete:
		w.WriteHeader(http.StatusBadRequest)
		fmt.Fprint(w, "<Error><Code>NotImplemented</Code></Error>")
	case i < 0:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, "<Error><Code>NoSuchKey</Code></Error>")
	default:
		g.objects = slices.Delete(g.objects, i, i+1)
		w.WriteHeader(http.StatusNoContent)
	}
	return w.Result(), nil
}

func TestDeleteWithoutBulkDeletion(t *testing.T) {
	service := &fakeGCS{objects: []string{"a", "b", "c"}}
	// The library recognizes the service by its host name.
	client, err := minio.New("storage.googleapis.com", &minio.Options{
		Transport: service, Region: "test", Creds: credentials.NewStaticV4("tester", "not-a-secret", ""),
	})
	if err != nil {
		t.Fatal(err)
	}
	o := Objects{client: client}
	err = o.Delete(t.Context(), "s3://bucket/d/", []string{"a", "missing", "c"})
	if err != nil || !slices.Equal(service.objects, []string{"b"}) {
		t.Errorf("objects %q are left: %v", service.objects, err)
	}
}
