package s3gateway

import (
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/signer"

	"agentdrive/fuseclient"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func etagOf(text string) string { return fmt.Sprintf(`"%x"`, md5.Sum([]byte(text))) }

// write creates a file through the mount, and does not sync it.
func (f *fixture) write(dir meta.Ino, name, text string) *fuseclient.File {
	file := f.mount.Open(f.make(meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular | 0o644}))
	f.ok(file.Write(f.Context(), []byte(text), 0))
	return file
}

func (f *fixture) mkdirs(path string) meta.Ino {
	dir, err := f.mount.MkdirAll(f.Context(), path, 0o755)
	f.ok(err)
	return dir.Ino
}

func sumsOfMounts(f *fixture) {
	file := f.write(0, "status", "FAIL")
	f.write(0, "empty", "")
	reader := f.with(capability.Claims{Mode: meta.ReadOnly})
	equal(f, reader.listedETag("empty"), etagOf(""))
	equal(f, reader.listedETag("status"), etagOf("FAIL"))
	f.ok(file.Write(f.Context(), []byte("PASS"), 0))
	before, err := f.mount.Stat(f.Context(), file.Ino())
	f.ok(err)
	equal(f, f.want("", "HEAD", "status", "").Get("ETag"), etagOf("PASS"))
	equal(f, f.listedETag("status"), etagOf("PASS"))
	after, err := f.mount.Stat(f.Context(), file.Ino())
	f.ok(err)
	equal(f, after.Ctime, before.Ctime)
	copied, _ := f.do("PUT", "copy", "", "X-Amz-Copy-Source", name+"/status", "X-Amz-Copy-Source-If-Match", etagOf("PASS"))
	equal(f, strings.Contains(copied, strings.Trim(etagOf("PASS"), `"`)), true)
}

func syncMetadata(f *fixture) {
	stored := func(key, agent, name string) string {
		return f.want("", "HEAD", key, "", "User-Agent", agent).Get("X-Amz-Meta-" + name)
	}
	wantMD5 := func(key string, content []byte) {
		f.Helper()
		sum := md5.Sum(content)
		equal(f, stored(key, "rclone/v1.60.1", "Md5chksum"), base64.StdEncoding.EncodeToString(sum[:]))
		equal(f, stored(key, "", "S3cmd-Attrs"), fmt.Sprintf("md5:%x", sum))
		equal(f, stored(key, "Boto3/1.43", "Md5chksum")+stored(key, "Boto3/1.43", "S3cmd-Attrs"), "")
	}
	file, content := f.write(0, "large", ""), make([]byte, maxHashed+1)
	for _, off := range []uint64{maxHashed, 0} {
		content[off] = 'x'
		f.ok(file.Write(f.Context(), []byte("x"), off))
		wantMD5("large", content)
	}
	// A request that has ended early leaves only the state after its last full step.
	known := &f.server.Config.Handler.(*Gateway).hashes
	equal(f, len(known.unfinished.m), 2)
	clear(known.sums.m)
	wantMD5("large", content)

	id := f.begin("parts")
	f.complete("", "parts", id, f.part("parts", id, 1, "text"))
	wantMD5("parts", []byte("text"))

	f.ok(f.mount.Do(f.Context(), &meta.SetAttr{Ino: f.write(0, "small", "").Ino(), Set: meta.SetMtime, Mtime: 7e9 + 5}))
	equal(f, stored("small", "rclone/v1.60.1", "Mtime"), "7.000000005")
	f.want("", "PUT", "small", "", "X-Amz-Meta-Mtime", "3.5")
	equal(f, stored("small", "rclone/v1.60.1", "Mtime"), "3.5")
}

func growingFile(f *fixture) {
	file := f.write(0, "log", "0123456789")
	etag := f.want("", "HEAD", "log", "").Get("ETag")
	f.ok(file.Write(f.Context(), []byte("more"), 10))
	h := f.want("6789", "GET", "log", "", "Range", "bytes=6-", "If-Match", etag)
	equal(f, h.Get("ETag")+h.Get("Content-Range"), etag+"bytes 6-9/10")
	f.want("PreconditionFailed", "GET", "log", "", "If-Match", etag)
	f.want("PreconditionFailed", "GET", "log", "", "Range", "bytes=10-", "If-Match", etag)
	f.want("PreconditionFailed", "PUT", "log", "x", "If-Match", etag)
	f.ok(file.Write(f.Context(), []byte("x"), 0))
	f.want("PreconditionFailed", "GET", "log", "", "Range", "bytes=6-", "If-Match", etag)
}

func partNumbers(f *fixture) {
	id, text := f.begin("k"), random(minPart)
	f.complete("", "k", id, f.part("k", id, 1, text), f.part("k", id, 2, "end"))
	equal(f, f.want("end", "GET", "k?partNumber=2", "").Get("X-Amz-Mp-Parts-Count"), "2")
	f.want("InvalidPartNumber", "GET", "k?partNumber=3", "")
	f.ok(f.write(0, "large", "").Write(f.Context(), []byte("end"), 2*defaultPart))
	h := f.want("end", "GET", "large?partNumber=3", "")
	equal(f, h.Get("X-Amz-Mp-Parts-Count"), "3")
	equal(f, f.listedETag("large"), h.Get("ETag"))
	equal(f, strings.HasSuffix(h.Get("ETag"), `-1"`), true)
	for _, text := range []string{"", "small"} {
		f.want("", "PUT", "k", text)
		f.want(text, "GET", "k?partNumber=1", "")
	}
}

func deletedPrefixes(f *fixture) {
	f.write(f.mkdirs("out/day=1"), "part", "rows")
	f.mkdirs("out/empty/deep")
	equal(f, fmt.Sprint(f.pages("", "/", "", 9), f.pages("out/", "/", "", 9)), "[out/] [out/day=1/]")
	f.want("ExistingObjectIsDirectory", "PUT", "out", "x")
	f.want("", "DELETE", "out/day=1/part", "")
	equal(f, len(f.pages("", "/", "", 9)), 0)
	equal(f, f.names("out"), "day=1 empty") // its program may write there again

	inside, err := fuseclient.Open(f.Context(), fuseclient.Config{
		Servers: f.cfg.Servers, Network: f.cfg.Network, Key: f.cfg.Key, Drive: f.drive.Name, Path: "/out/empty", Log: f.cfg.Log,
	})
	f.ok(err)
	f.want("ExistingObjectIsDirectory", "PUT", "out", "x")
	equal(f, f.names("out/empty"), "deep")
	f.ok(inside.Close(f.Context()))
	f.with(capability.Claims{Mode: meta.AppendOnly}).want("ExistingObjectIsDirectory", "PUT", "out", "x")
	f.want("", "PUT", "out", "x", "If-None-Match", "*")
	f.want("x", "GET", "out", "")
}

func links(f *fixture) {
	dir := f.mkdirs("sub/model")
	f.write(0, "secret", "secret")
	old := f.write(dir, "step", "weights")
	f.ok(f.mount.Do(f.Context(), &meta.SetAttr{Ino: old.Ino(), Set: meta.SetMtime, Mtime: 1}))
	for name, target := range map[string]string{
		"latest": "step", "chain": "./dir/../model/latest", "around": "../../sub/model/step", "dir": ".",
		"out": "../../secret", "far": "../../../sub/model/step", "other": "../../x/model/step", "absolute": "/model/step",
		"loop": "loop", "dangling": "none", "slash": "step/", "long": strings.Repeat("x", 300),
	} {
		f.make(meta.Make{Parent: dir, Name: name, Mode: meta.ModeSymlink, Target: target})
	}
	sub := f.with(capability.Claims{Path: "/sub"})
	keys := sub.pages("", "", "", 2)
	equal(f, fmt.Sprint(keys), "[model/around model/chain model/latest model/step]")
	for _, key := range keys {
		equal(f, sub.want("weights", "GET", key, "").Get("ETag"), etagOf("weights"))
		equal(f, sub.listedETag(key), etagOf("weights"))
	}
	for name := range strings.FieldsSeq("out far other absolute loop dangling slash long dir dir/ dir/step") {
		sub.want("NoSuchKey", "GET", "model/"+name, "")
	}
	f.want("secret", "GET", "sub/model/out", "")
	modified, err := http.ParseTime(sub.want("", "HEAD", "model/latest", "").Get("Last-Modified"))
	f.ok(err)
	equal(f, modified.Year() > 1970, true)
	sub.want("NotImplemented", "PUT", "model/latest", "x", "If-Match", etagOf("weights"))
	sub.want("", "DELETE", "model/latest", "")
	sub.want("NoSuchKey", "GET", "model/latest", "")
	sub.want("weights", "GET", "model/step", "")
}

func cors(f *fixture) {
	const page = "http://localhost:3000"
	const rules = "<CORSConfiguration><CORSRule><AllowedOrigin>" + page + "</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>" +
		"<AllowedHeader>content-type</AllowedHeader></CORSRule></CORSConfiguration>"
	inbox := f.with(capability.Claims{Path: "/inbox"})
	link, err := inbox.client.PresignedPutObject(f.Context(), name, "k", time.Hour)
	f.ok(err)
	browser := func(want, method, query, origin string, header ...string) http.Header {
		f.Helper()
		req := f.request(method, "k?"+query, "", append(header, "Origin", origin)...)
		req.Header.Del("X-Amz-Content-Sha256")
		got, h := f.send(req)
		equal(f, got+h.Get("Access-Control-Allow-Origin"), want)
		return h
	}
	put := []string{"Access-Control-Request-Method", "PUT", "Access-Control-Request-Headers", "Content-Type"}
	browser("AccessForbidden", "OPTIONS", link.RawQuery, page, put...)
	browser("", "PUT", link.RawQuery, page)
	f.want("NoSuchCORSConfiguration", "GET", "?cors", "")
	for _, claims := range []capability.Claims{{Path: "/inbox"}, {Mode: meta.ReadOnly}, {Mode: meta.AppendOnly}} {
		f.with(claims).want("AccessDenied", "PUT", "?cors", rules)
		f.with(claims).want("AccessDenied", "DELETE", "?cors", "")
	}
	f.want("MalformedXML", "PUT", "?cors", "<CORSConfiguration/>")
	f.want("", "PUT", "?cors", rules)
	stored, err := inbox.client.GetBucketCors(f.Context(), name)
	f.ok(err)
	equal(f, stored.CORSRules[0].AllowedOrigin[0], page)
	equal(f, browser(page, "OPTIONS", link.RawQuery, page, put...).Get("Access-Control-Allow-Headers"), "content-type")
	equal(f, browser(page, "PUT", link.RawQuery, page).Get("Access-Control-Expose-Headers"), "ETag")
	browser("", "PUT", link.RawQuery, "http://localhost:4000")
	browser("AccessForbidden", "OPTIONS", link.RawQuery, "http://localhost:4000", put...)
	browser("AccessForbidden", "OPTIONS", link.RawQuery, page, put[0], "DELETE")
	browser("AccessForbidden", "OPTIONS", "", page, put...)
	f.want("", "DELETE", "?cors", "")
	browser("AccessForbidden", "OPTIONS", link.RawQuery, page, put...)
}

func shortName(f *fixture) {
	key, err := NewKey(f.cfg.Key, "db", capability.Claims{Drive: f.drive.ID, Group: f.drive.Group})
	f.ok(err)
	f.want("", "PUT", "k", "data")
	req := f.request("PUT", "", "", "X-Amz-Copy-Source", "db/k")
	req.URL.Path = "/db/copy"
	f.send(signer.SignV4(*req, key.Access, key.Secret, "", "any"))
	f.want("data", "GET", "copy", "")
}
