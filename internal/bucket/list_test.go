package bucket

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/s3"
)

// scriptedReply is the answer to a request whose query and Authorization header together contain want.
type scriptedReply struct {
	want   string
	status int
	body   string
}

// scriptedLister returns a Lister whose service expects exactly the requests of script.
func scriptedLister(t *testing.T, script ...scriptedReply) *Lister {
	replies := make(chan scriptedReply, len(script))
	for _, reply := range script {
		replies <- reply
	}
	close(replies)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply, ok := <-replies
		if request := r.URL.RawQuery + " " + r.Header.Get("Authorization"); !ok || !strings.Contains(request, reply.want) {
			t.Errorf("want a request with %q, got %s", reply.want, request)
			reply.status = http.StatusBadRequest
		}
		w.Header().Set("X-Amz-Version-Id", "asked")
		w.WriteHeader(reply.status)
		fmt.Fprint(w, reply.body)
	}))
	t.Cleanup(func() {
		server.Close()
		if len(replies) > 0 {
			t.Errorf("%d requests are missing", len(replies))
		}
	})
	for name, value := range map[string]string{"AWS_ENDPOINT_URL_S3": server.URL, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "", "AWS_DEFAULT_REGION": ""} {
		t.Setenv(name, value)
	}
	l, err := NewLister(s3.Service{Endpoint: server.URL}, "s3://bucket/p")
	if err == nil {
		l.attempts, l.backoff = 1, retry.Backoff{}
		err = l.connect(l.service.Region)
	}
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func versionsPage(want, nextKey string, versions ...string) scriptedReply {
	return scriptedReply{want, http.StatusOK, fmt.Sprintf("<ListVersionsResult><IsTruncated>%v</IsTruncated><NextKeyMarker>%s</NextKeyMarker>%s</ListVersionsResult>",
		nextKey != "", nextKey, strings.Join(versions, ""))}
}

func versionXML(key, id string, latest bool, more string) string {
	return fmt.Sprintf("<Version><Key>%s</Key><VersionId>%s</VersionId><IsLatest>%v</IsLatest><Size>1</Size>%s</Version>", key, id, latest, more)
}

func refusal(want string, status int, code string) scriptedReply {
	return scriptedReply{want, status, "<Error><Code>" + code + "</Code></Error>"}
}

func keysPage(want, token string, keys ...string) scriptedReply {
	body := fmt.Sprintf("<ListBucketResult><IsTruncated>%v</IsTruncated><NextContinuationToken>%s</NextContinuationToken>", token != "", token)
	for _, key := range keys {
		size := 1
		if strings.HasSuffix(key, FolderSuffix) || strings.Contains(key, ProbeName) {
			size = 0
		}
		body += fmt.Sprintf("<Contents><Key>%s</Key><Size>%d</Size></Contents>", key, size)
	}
	return scriptedReply{want, http.StatusOK, body + "</ListBucketResult>"}
}

var plainPage = keysPage("list-type=2", "", "p/a")

func TestList(t *testing.T) {
	const glacier = "<StorageClass>GLACIER</StorageClass>"
	a, b := versionXML("p/a", "2", true, ""), versionXML("p/b", "1", true, "")
	for name, c := range map[string]struct {
		needVersions bool
		script       []scriptedReply
		want         []string
		kind         errs.Kind // Other for success
	}{
		"only current versions": {needVersions: true, want: []string{"p/a@2", "p/c@1 archived", "p/d@1"}, script: []scriptedReply{
			keysPage("", "", "p/a", "p/c", "p/d"),
			versionsPage("versions", "p/a", a),
			versionsPage("key-marker=p%2Fa", "", versionXML("p/a", "1", false, ""),
				"<DeleteMarker><Key>p/b</Key><IsLatest>true</IsLatest></DeleteMarker>", versionXML("p/b", "1", false, ""), versionXML("p/c", "1", true, glacier),
				versionXML("p/d", "1", true, glacier+"<RestoreStatus><IsRestoreInProgress>false</IsRestoreInProgress></RestoreStatus>")),
		}},
		"throttling and a reply that is cut short": {want: []string{"p/a@", "p/b@"}, script: []scriptedReply{
			keysPage("", "next", "p/b"), refusal("token=next", 503, "SlowDown"),
			{"token=next", http.StatusOK, "<ListBucketResult><Contents><Key>p/"}, keysPage("token=next", "", "p/a"),
		}},
		"another region": {want: []string{"p/a@"}, script: []scriptedReply{
			{"/us-east-1/", 400, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>"}, keysPage("/eu-west-1/", "", "p/a"),
		}},
		"the two listings disagree": {needVersions: true, want: []string{"p/a@asked"}, script: []scriptedReply{
			plainPage, versionsPage("versions", "", b), {"", http.StatusOK, ""}, {"", http.StatusNotFound, ""},
		}},
		"markers and probes":         {want: []string{"p/@", "p/a/@", "p/a/b@"}, script: []scriptedReply{keysPage("", "", "p/a/b", "p/a_$folder$", "p/_$folder$", "p/"+ProbeName+"1")}},
		"an empty bucket":            {script: []scriptedReply{keysPage("list-type=2", "")}},
		"needed versions are denied": {needVersions: true, kind: errs.Refused, script: []scriptedReply{plainPage, refusal("versions", 403, "AccessDenied")}},
		"down from the start":        {kind: errs.Unavailable, script: []scriptedReply{refusal("", 503, "ServiceUnavailable")}},
		"denied in the middle":       {kind: errs.Refused, script: []scriptedReply{keysPage("", "next", "p/a"), refusal("", 403, "AccessDenied")}},
		"keys out of order":          {want: []string{"p/a.csv@", "p/a/1@"}, script: []scriptedReply{keysPage("", "", "p/a/1", "p/a.csv", "p/a/1")}},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			var failure error
			for object, err := range scriptedLister(t, c.script...).List(t.Context(), c.needVersions) {
				failure = err
				if err == nil {
					got = append(got, object.Key+"@"+object.Version+map[bool]string{true: " archived"}[object.Archived])
				}
			}
			if !slices.Equal(got, c.want) || errs.KindOf(failure) != c.kind || (failure == nil) != (c.kind == errs.Other) {
				t.Errorf("got %q, %v", got, failure)
			}
		})
	}
}

// A refresh would remove the rest of the files if a canceled listing seemed complete.
func TestCanceledListFails(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var last error
	l := scriptedLister(t, keysPage("", "next", "p/a"))
	l.OnListed = func(uint64) { cancel() }
	for _, err := range l.List(ctx, false) {
		last = err
	}
	if !errors.Is(last, context.Canceled) {
		t.Errorf("the listing ends with %v", last)
	}
}

func TestProbe(t *testing.T) {
	state := func(status string) scriptedReply {
		return scriptedReply{"versioning", http.StatusOK, "<VersioningConfiguration><Status>" + status + "</Status></VersioningConfiguration>"}
	}
	for name, c := range map[string]struct {
		script []scriptedReply
		want   Versioning
	}{
		"enabled":         {[]scriptedReply{plainPage, state("Enabled"), versionsPage("versions", "")}, VersionsKept},
		"suspended":       {[]scriptedReply{plainPage, state("Suspended"), versionsPage("versions", "")}, VersionsOff},
		"not implemented": {[]scriptedReply{plainPage, refusal("versioning", 501, "NotImplemented")}, VersionsOff},
		"state denied":    {[]scriptedReply{plainPage, refusal("versioning", 403, "AccessDenied"), versionsPage("versions", "")}, VersionsDenied},
		"listing denied":  {[]scriptedReply{plainPage, state("Enabled"), refusal("versions", 403, "AccessDenied")}, VersionsDenied},
	} {
		t.Run(name, func(t *testing.T) {
			if got, err := scriptedLister(t, c.script...).Probe(t.Context()); got != c.want || err != nil {
				t.Errorf("got %v, %v", got, err)
			}
		})
	}
}

func TestLongListingIsSortedOnDisk(t *testing.T) {
	const keys = sortRun + 10
	t.Setenv("TMPDIR", t.TempDir())
	object := func(i int) Listed {
		return Listed{Key: fmt.Sprintf("%07d", i), ETag: "e", Size: 1, Modified: time.Unix(1, 0)}
	}
	seen := 0
	for group, err := range groupByKey(t.Context(), func(_ context.Context, add func(Listed) error) (err error) {
		for i := keys; i > 0 && err == nil; i-- {
			err = add(object(i))
		}
		return err
	}) {
		if seen++; err != nil || len(group) != 1 || group[0] != object(seen) {
			t.Fatalf("entry %d is %v, %v", seen, group, err)
		}
	}
	if seen != keys {
		t.Errorf("got %d keys", seen)
	}
}
