package s3gateway

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/testacl"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func acls(f *fixture) {
	f.want("", "PUT", "source", "copied")
	ino := f.make(meta.Make{Name: "k", Mode: meta.ModeRegular | 0o666})
	f.ok(f.mount.Do(f.Context(), &meta.SetXattr{Ino: ino, Name: meta.XattrAccessACL, Value: []byte(testacl.OneUser)}))
	wantACL := func() {
		f.Helper()
		file, err := f.mount.Resolve(f.Context(), "/k")
		f.ok(err)
		acl, err := direct.Call[*meta.BytesResult](f.Context(), f.mount, &meta.GetXattr{Ino: file.Ino, Name: meta.XattrAccessACL})
		f.ok(err)
		equal(f, string(acl.Data), testacl.OneUser)
		equal(f, file.UID, 1000)
	}
	etag := f.want("", "PUT", "k", "put").Get("ETag")
	wantACL()
	f.want("", "PUT", "k", "matched", "If-Match", etag)
	wantACL()
	_, err := f.client.CopyObject(f.Context(), name, "source", name, "k", nil, minio.CopySrcOptions{}, minio.PutObjectOptions{})
	f.ok(err)
	wantACL()
	id := f.begin("k")
	f.complete("", "k", id, f.part("k", id, 1, "parts"))
	wantACL()
}

func keys(f *fixture) {
	f.ok(f.admin.Timeline(f.drive.Name).SetKeep(f.Context(), time.Hour))
	f.want("", "PUT", "k", "data")
	log, err := f.admin.Timeline(f.drive.Name).Log(f.Context(), meta.TimelineCall{Selection: meta.Selection{Path: "/k"}})
	f.ok(err)
	equal(f, log.Entries[0].Author, "s3-key/"+f.key.ID.String())
	reader := f.with(capability.Claims{Mode: meta.ReadOnly})
	reader.want("data", "GET", "k", "")
	reader.want("AccessDenied", "PUT", "new", "x")
	reader.want("AccessDenied", "DELETE", "k", "")
	f.as(Key{Access: f.key.Access, Secret: reader.key.Secret}).want("SignatureDoesNotMatch", "GET", "k", "")
	f.as(Key{Access: "other", Secret: "x"}).want("InvalidAccessKeyId", "GET", "k", "")
	f.with(capability.Claims{Expires: 1}).want("AccessDenied", "GET", "k", "")
	f.want("AccessDenied", "PUT", "copy", "", "X-Amz-Copy-Source", "files/k")

	adder := f.with(capability.Claims{Mode: meta.AppendOnly, Labels: map[string]string{"job": "7"}})
	adder.want("", "PUT", "d/new", "x", "X-Amz-Meta-A", "b")
	id := adder.begin("parts")
	adder.complete("", "parts", id, adder.part("parts", id, 1, "x"))
	adder.want("AccessDenied", "PUT", "k", "x")
	adder.want("AccessDenied", "DELETE", "k", "")

	link, err := reader.client.PresignedGetObject(f.Context(), name, "k", time.Hour, nil)
	f.ok(err)
	fetch := func(target string) string {
		req := f.request("GET", target, "")
		clear(req.Header)
		got, _ := f.send(req)
		return got
	}
	equal(f, fetch("k"), "AccessDenied")
	equal(f, fetch("k?"+link.RawQuery), "data")
	equal(f, fetch("parts?"+link.RawQuery), "SignatureDoesNotMatch")
	for _, tokens := range []meta.Tokens{{ID: reader.key.ID}, {Labels: map[string]string{"job": "7"}}} {
		_, err = f.admin.Revoke(f.Context(), f.drive, tokens, 0)
		f.ok(err)
	}
	equal(f, fetch("k?"+link.RawQuery), "AccessDenied")
	adder.want("AccessDenied", "GET", "", "")
	f.want("data", "GET", "k", "")
}

func subtrees(f *fixture) {
	f.cfg.MaxSessions = 1
	f.serve()
	f.want("", "PUT", "secret", "x")
	dir := f.make(meta.Make{Name: "sub", Mode: meta.ModeDir | 0o755})
	f.make(meta.Make{Parent: dir, Name: "up", Mode: meta.ModeSymlink, Target: ".."})
	f.make(meta.Make{Parent: dir, Name: "link", Mode: meta.ModeSymlink, Target: "/secret"})
	sub := f.with(capability.Claims{Path: "/sub"})
	for _, key := range []string{"secret", "link", "up/secret"} {
		sub.want("NoSuchKey", "GET", key, "")
		sub.want("NoSuchKey", "PUT", "copy", "", "X-Amz-Copy-Source", name+"/"+key)
		sub.want("", "DELETE", key, "")
	}
	sub.want("InvalidArgument", "GET", "../secret", "")
	sub.want("ObjectParentIsFile", "PUT", "up/secret", "y")
	sub.want("", "PUT", "link", "y")
	f.want("x", "GET", "secret", "")

	sub.cfg.MaxSessions = 0
	sub.serve() // one that keeps the session
	sub.want("y", "GET", "link", "")
	f.ok(f.mount.Do(f.Context(), &meta.Rename{OldParent: meta.RootIno, OldName: "sub", NewParent: meta.RootIno, NewName: "old"}))
	sub.want("NoSuchKey", "GET", "link", "")
}

func roots(f *fixture) {
	inbox := f.with(capability.Claims{Path: "/inbox"})
	forged := f.as(Key{Access: inbox.key.Access, Secret: "wrong"})
	forged.want("SignatureDoesNotMatch", "PUT", "k", "x")
	link, err := forged.client.PresignedPutObject(f.Context(), name, "k", time.Hour)
	f.ok(err)
	req := f.request("PUT", "k?"+link.RawQuery, "x")
	clear(req.Header)
	got, _ := f.send(req)
	equal(f, got, "SignatureDoesNotMatch")
	equal(f, len(inbox.pages("", "", "", 1)), 0)
	inbox.want("NoSuchKey", "GET", "k", "")
	inbox.want("NoSuchUpload", "GET", "k?uploadId=1-1", "")
	equal(f, inbox.countUploads(), 0)
	equal(f, f.names("/"), "")
	_, err = f.admin.Revoke(f.Context(), f.drive, meta.Tokens{ID: inbox.key.ID}, 0)
	f.ok(err)
	inbox.want("AccessDenied", "GET", "", "")

	f.want("", "PUT", "inbox/k", "x")
	mount, err := fuseclient.Open(f.Context(), fuseclient.Config{
		Servers: f.cfg.Servers, Network: f.cfg.Network, Key: f.cfg.Key, Drive: f.drive.Name, Path: "/inbox", Log: f.cfg.Log,
	})
	f.ok(err)
	f.want("", "DELETE", "inbox/k", "")
	f.ok(mount.Close(f.Context()))
	equal(f, f.names("/"), "inbox")
	equal(f, len(f.pages("", "/", "", 1)), 0)

	f.begin("k")
	_, snapshotErr := f.admin.CreateSnapshot(f.Context(), "roots", "now", "")
	_, err = f.admin.Fork(f.Context(), "roots", "fork")
	f.ok(cmp.Or(snapshotErr, err))
	for drive, want := range map[string]int{"roots": 1, "roots@now": 0, "fork": 0} {
		f.ok(f.admin.Leader(f.Context(), 0, meta.CallFindDrive, &meta.DriveCall{Name: drive}, &f.drive))
		equal(f, f.with(capability.Claims{Mode: meta.ReadOnly}).countUploads(), want)
	}
}

// oneAccount has a key and a token for some buckets.
type oneAccount []Bucket

func (a oneAccount) AccessKey(ctx context.Context, id string) (string, Principal, error) {
	who, err := a.Bearer(ctx, id)
	return "secret", who, err
}

func (a oneAccount) Bearer(_ context.Context, token string) (Principal, error) {
	if token != "good" {
		return nil, errs.E("", errs.Refused, "", nil)
	}
	return a, nil
}

func (a oneAccount) Buckets(context.Context) ([]Bucket, error) { return a, nil }

func (a oneAccount) Bucket(_ context.Context, name string) (Bucket, error) {
	return a[slices.IndexFunc(a, func(b Bucket) bool { return b.Name == name })], nil
}

func accounts(f *fixture) {
	f.cfg.Accounts = oneAccount{{Name: "second", Drive: f.createDrive("second"), Path: "/sub"}, {Name: name, Drive: f.drive}}
	f.serve()
	f.as(Key{Access: "bad", Secret: "secret"}).want("InvalidAccessKeyId", "GET", "", "")
	f = f.as(Key{Access: "good", Secret: "secret"})
	list, err := f.client.ListBuckets(f.Context())
	f.ok(err)
	equal(f, list[0].Name+" "+list[1].Name, "demo second")
	_, err = f.client.PutObject(f.Context(), "second", "k", strings.NewReader("data"), 4, "", "", minio.PutObjectOptions{})
	f.ok(err)
	f.do("PUT", "copy", "", "X-Amz-Copy-Source", "second/k")
	f.want("data", "GET", "copy", "")
	for token, want := range map[string]string{"good": "", "bad": "AccessDenied"} {
		got, _ := f.send(f.request("PUT", "bearer", token, "Authorization", "Bearer "+token))
		equal(f, got, want)
	}
	slow, w := f.request("PUT", "bearer", "late", "Authorization", "Bearer good", "Content-Length", "4"), httptest.NewRecorder()
	access := &f.cfg.Accounts.(oneAccount)[1]
	slow.Body = io.NopCloser(io.TeeReader(slow.Body, interrupted{httptest.NewRecorder(), func() { access.Mode = meta.ReadOnly }}))
	f.server.Config.Handler.ServeHTTP(w, slow)
	equal(f, w.Code, http.StatusForbidden)
	access.Mode = meta.ReadWrite
	f.want("good", "GET", "bearer", "")
	f.ok(f.admin.Leader(f.Context(), 0, meta.CallDelete, &meta.DriveCall{Name: "second"}, &meta.Empty{})) // despite the gateway's sessions
	f.want("NoSuchBucket", "PUT", "copy", "", "X-Amz-Copy-Source", "second/k")
}
