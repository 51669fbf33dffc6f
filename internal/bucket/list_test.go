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

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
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
	l, err := NewLister("s3://bucket/p")
	if err == nil {
		l.attempts, l.backoff = 1, retry.Backoff{}
		err = l.connect(l.region)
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
	return fmt.Sprintf("<Version><Key>%s</Key><VersionId>%s</VersionId><IsLatest>%v</IsLatest>%s</Version>", key, id, latest, more)
}

func refusal(want string, status int, code string) scriptedReply {
	return scriptedReply{want, status, "<Error><Code>" + code + "</Code></Error>"}
}

var plainPage = scriptedReply{"list-type=2", http.StatusOK, "<ListBucketResult><Contents><Key>p/a</Key></Contents></ListBucketResult>"}

func TestList(t *testing.T) {
	const glacier = "<StorageClass>GLACIER</StorageClass>"
	a, b := versionXML("p/a", "2", true, ""), versionXML("p/b", "1", true, "")
	for name, c := range map[string]struct {
		needVersions bool
		script       []scriptedReply
		want         []string
		kind         errs.Kind // Other for success
	}{
		"only current versions": {want: []string{"p/a@2", "p/c@1 archived", "p/d@1"}, script: []scriptedReply{
			versionsPage("versions", "p/a", a),
			versionsPage("key-marker=p%2Fa", "", versionXML("p/a", "1", false, ""),
				"<DeleteMarker><Key>p/b</Key><IsLatest>true</IsLatest></DeleteMarker>", versionXML("p/b", "1", false, ""), versionXML("p/c", "1", true, glacier),
				versionXML("p/d", "1", true, glacier+"<RestoreStatus><IsRestoreInProgress>false</IsRestoreInProgress></RestoreStatus>")),
		}},
		"throttling and a reply that is cut short": {want: []string{"p/a@2", "p/b@1"}, script: []scriptedReply{
			versionsPage("versions", "p/a", a), refusal("key-marker=p%2Fa", 503, "SlowDown"),
			{"key-marker=p%2Fa", http.StatusOK, "<ListVersionsResult><Version><Key>p/"}, versionsPage("key-marker=p%2Fa", "", a, b),
		}},
		"another region": {want: []string{"p/a@2"}, script: []scriptedReply{
			{"/us-east-1/", 400, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>"}, versionsPage("/eu-west-1/", "", a),
		}},
		"a service without versions": {want: []string{"p/a@"}, script: []scriptedReply{refusal("versions", 501, "NotImplemented"), plainPage}},
		"versions are denied":        {want: []string{"p/a@"}, script: []scriptedReply{refusal("versions", 403, "AccessDenied"), plainPage}},
		"needed versions are denied": {needVersions: true, kind: errs.Refused, script: []scriptedReply{refusal("versions", 403, "AccessDenied")}},
		"down from the start":        {kind: errs.Unavailable, script: []scriptedReply{refusal("versions", 503, "ServiceUnavailable")}},
		"denied in the middle":       {want: []string{"p/a@2"}, kind: errs.Refused, script: []scriptedReply{versionsPage("", "p/a", a), refusal("", 403, "AccessDenied")}},
		"keys out of order":          {want: []string{"p/b@1"}, kind: errs.Unsupported, script: []scriptedReply{versionsPage("", "", b, a)}},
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
	for _, last = range scriptedLister(t, versionsPage("", "p/a", versionXML("p/a", "1", true, ""))).List(ctx, true) {
		cancel()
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
		"suspended":       {[]scriptedReply{plainPage, state("Suspended")}, VersionsOff},
		"not implemented": {[]scriptedReply{plainPage, refusal("versioning", 501, "NotImplemented")}, VersionsOff},
		"state denied":    {[]scriptedReply{plainPage, refusal("versioning", 403, "AccessDenied")}, VersionsDenied},
		"listing denied":  {[]scriptedReply{plainPage, state("Enabled"), refusal("versions", 403, "AccessDenied")}, VersionsDenied},
	} {
		t.Run(name, func(t *testing.T) {
			if got, err := scriptedLister(t, c.script...).Probe(t.Context()); got != c.want || err != nil {
				t.Errorf("got %v, %v", got, err)
			}
		})
	}
}
