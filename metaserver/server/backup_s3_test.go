package server

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/backup"
)

// lifecycleBucket is an S3 service on loopback whose objects age and can be archived.
type lifecycleBucket struct {
	mu       sync.Mutex
	lifetime time.Duration // 0: objects do not expire
	objects  map[string]*agingObject
}

type agingObject struct {
	data    []byte
	written time.Time
	archive [2]string // the header that says so, and its value
}

func openLifecycleBucket(w *world) (*backup.Repository, *lifecycleBucket) {
	b := &lifecycleBucket{objects: map[string]*agingObject{}}
	server := httptest.NewServer(b)
	w.t.Cleanup(server.Close)
	w.t.Setenv("AWS_ENDPOINT_URL_S3", server.URL)
	w.t.Setenv("AWS_ACCESS_KEY_ID", "key")
	w.t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	w.t.Setenv("AWS_REGION", "test")
	r, err := backup.Open(w.ctx, "s3://bucket")
	if err != nil {
		w.t.Fatal(err)
	}
	return r, b
}

// change applies fn to the objects below a prefix.
func (b *lifecycleBucket) change(prefix string, fn func(*agingObject)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for key, o := range b.objects {
		if strings.HasPrefix(key, prefix) {
			fn(o)
		}
	}
}

// signedChunks decodes the body of an upload.
func signedChunks(body io.Reader) []byte {
	var data bytes.Buffer
	for in := bufio.NewReader(body); ; in.Discard(len("\r\n")) {
		var size int64
		line, _ := in.ReadString('\n')
		fmt.Sscanf(line, "%x;", &size)
		if size == 0 {
			return data.Bytes()
		}
		io.CopyN(&data, in, size)
	}
}

func (b *lifecycleBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	key := strings.TrimPrefix(r.URL.Path, "/bucket/")
	if r.Method == http.MethodPut {
		b.objects[key] = &agingObject{data: signedChunks(r.Body), written: time.Now()}
	}
	o := b.objects[key]
	if o != nil && b.lifetime > 0 {
		date := o.written.Add(b.lifetime).UTC().Format(http.TimeFormat)
		w.Header().Set("X-Amz-Expiration", `expiry-date="`+date+`", rule-id="tidy"`)
	}
	switch {
	case key == "":
		fmt.Fprint(w, "<ListBucketResult>")
		for name := range b.objects {
			if path.Base(name) == "group-0" {
				fmt.Fprintf(w, "<CommonPrefixes><Prefix>%s/</Prefix></CommonPrefixes>", path.Dir(name))
			}
		}
		fmt.Fprint(w, "</ListBucketResult>")
	case r.Method == http.MethodPut:
	case o == nil:
		http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
	case o.archive[0] != "" && r.Method == http.MethodGet:
		http.Error(w, "<Error><Code>InvalidObjectState</Code></Error>", http.StatusForbidden)
	default:
		if o.archive[0] != "" {
			w.Header().Set(o.archive[0], o.archive[1])
		}
		http.ServeContent(w, r, "", o.written, bytes.NewReader(o.data))
	}
}

func (w *world) publishBlocks(n byte) {
	se := w.open(w.drive("demo"))
	for i := range n {
		se.publish(se.file(fmt.Sprint("file", i)), chunk.BlockID{i + 1}, 1, 2, 3)
	}
}

func TestBackupReplacesArchivedBlocks(t *testing.T) {
	need.Time(t)
	w := newWorld(t)
	w.publishBlocks(4)
	r, bucket := openLifecycleBucket(w)
	first := w.backup(r, false)
	glacier := func(o *agingObject) { o.archive = [2]string{"X-Amz-Storage-Class", "GLACIER"} }
	bucket.change("blocks/01", glacier)
	bucket.change("blocks/02", func(o *agingObject) { o.archive = [2]string{"X-Amz-Archive-Status", "ARCHIVE_ACCESS"} })
	bucket.change("blocks/03", func(o *agingObject) { o.data[0] ^= 1 })

	err := r.Verify(w.ctx, &first.Manifest)
	for _, text := range []string{"3 of 4 blocks", "blocks/01/", "blocks/02/", "archived", "blocks/03/"} {
		wantError(t, err, errs.Corrupt, text)
	}
	_, err = r.Restore(w.ctx, &first.Manifest, newWorld(t).admin(), true)
	wantError(t, err, errs.Refused, "archived") // and not skipped as damage

	bucket.change("backups/", glacier)
	if second := w.backup(r, false); second.Archived != 2 || second.CopiedBlocks != 2 || !second.Expires.IsZero() {
		t.Errorf("%+v", second)
	}
	third := w.backup(r, true)
	newest, err := r.Find(w.ctx, "")
	if err != nil || newest.ID != third.ID {
		t.Fatalf("beside an archived backup: %+v, %v", newest, err)
	}
	if err := r.Verify(w.ctx, newest); err != nil {
		t.Error(err)
	}
}

func TestBackupReplacesExpiringBlocks(t *testing.T) {
	const day = 24 * time.Hour
	w := newWorld(t)
	w.publishBlocks(3)
	r, bucket := openLifecycleBucket(w)
	bucket.lifetime = 30 * day
	daysLeft := func(result *backup.Result) time.Duration { return result.Expires.Sub(result.Time).Round(day) / day }
	if first := w.backup(r, false); daysLeft(first) != 30 {
		t.Errorf("%+v", first)
	}
	bucket.change("blocks/01", func(o *agingObject) { o.written = o.written.Add(-29 * day) })
	bucket.change("blocks/02", func(o *agingObject) { o.written = o.written.Add(-10 * day) })
	if second := w.backup(r, false); second.CopiedBlocks != 1 || daysLeft(second) != 20 {
		t.Errorf("%+v", second)
	}
}

func TestBackupHintFitsTheFailure(t *testing.T) {
	need.Time(t)
	w := newWorld(t)
	w.publishBlocks(1)
	r, _ := w.repository()
	id, cluster := chunk.BlockID{1}, w.admin()
	wantHint := func(prefix string, fault func(chunk.ServerID)) {
		t.Helper()
		for server := range w.stores {
			fault(server)
		}
		if _, err := r.Backup(w.ctx, cluster, false); !strings.HasPrefix(errs.HintOf(err), prefix) {
			t.Errorf("%v: hint %q, want %q", err, errs.HintOf(err), prefix)
		}
	}
	wantHint("the block has no intact copy", func(s chunk.ServerID) { w.stores[s].Rot(id, 0) })
	wantHint("run the backup again", func(s chunk.ServerID) { w.lose(id, s) }) // as if it had been freed
	cluster.Timeout = 3 * time.Second
	wantHint("no data is known to be lost", func(s chunk.ServerID) { w.down(s, true) })
}
