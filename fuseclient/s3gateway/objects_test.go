package s3gateway

import (
	"cmp"
	"crypto/md5"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/signer"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

func (f *fixture) listedETag(key string) string {
	page, err := f.client.ListObjectsV2(name, key, "", "", "", 1)
	f.ok(err)
	return page.Contents[0].ETag
}

func objects(f *fixture) {
	for _, c := range []struct {
		size    int
		options minio.PutObjectOptions
	}{
		{0, minio.PutObjectOptions{}},
		{200_000, minio.PutObjectOptions{}},
		{200_000, minio.PutObjectOptions{Checksum: minio.ChecksumCRC32C}},
		{200_000, minio.PutObjectOptions{Checksum: minio.ChecksumSHA256, DisableContentSha256: true}},
		{maxLanes*largeWrite + 1, minio.PutObjectOptions{DisableMultipart: true}},
		{minPart + 1, minio.PutObjectOptions{PartSize: minPart}},
		{minPart + 1, minio.PutObjectOptions{PartSize: minPart, Checksum: minio.ChecksumFullObjectCRC32}},
	} {
		text := random(c.size)
		info, err := f.client.Client.PutObject(f.Context(), name, "a/ü +%?", strings.NewReader(text), int64(c.size), c.options)
		if err != nil {
			f.Errorf("%d bytes with checksum %q: %v", c.size, c.options.Checksum, err)
			continue
		}
		equal(f, f.want(text, "GET", "a/%C3%BC%20%2B%25%3F", "").Get("ETag"), `"`+info.ETag+`"`)
		equal(f, f.listedETag("a"), `"`+info.ETag+`"`)
		equal(f, info.ETag == fmt.Sprintf("%x", md5.Sum([]byte(text))), c.options.PartSize == 0)
	}
	for _, text := range []string{"short", random(smallWrite), random(smallWrite + 1)} {
		req := f.request("PUT", "k", text)
		req.ContentLength = unknownSize
		f.send(signer.SignV4(*req, f.key.Access, f.key.Secret, "", "any"))
		f.want(text, "GET", "k", "")
	}
	etag := f.want("", "PUT", "k", "0123456789", "Content-Type", "text/html").Get("ETag")
	h := f.want("", "HEAD", "k", "")
	equal(f, h.Get("ETag")+h.Get("Content-Type")+h.Get("Content-Length"), etag+"text/html10")
	f.want("234", "GET", "k", "", "Range", "bytes=2-4", "If-Match", etag)
	f.want("89", "GET", "k", "", "Range", "bytes=-2", "If-Unmodified-Since", h.Get("Last-Modified"))
	f.want("0123456789", "GET", "k", "", "Range", "bytes=2-4", "If-Range", `"old"`)
	f.want("InvalidRange", "GET", "k", "", "Range", "bytes=10-")
	f.want("PreconditionFailed", "GET", "k", "", "If-Match", `"old"`)
	f.want("304 Not Modified", "GET", "k", "", "If-None-Match", etag)
	f.want("304 Not Modified", "GET", "k", "", "If-Modified-Since", h.Get("Last-Modified"))
	f.do("PUT", "copy", "", "X-Amz-Copy-Source", name+"/k")
	f.want("", "DELETE", "k", "")
	f.want("NoSuchKey", "GET", "k", "")
	h = f.want("0123456789", "GET", "copy", "")
	equal(f, h.Get("ETag")+h.Get("Content-Type"), etag+"text/html")
}

// The mount never syncs.
func files(f *fixture) {
	ctx := f.Context()
	f.ok(f.mount.Open(f.make(meta.Make{Name: "k", Mode: meta.ModeRegular | 0o4750})).Write(ctx, []byte("buffered"), 0))
	equal(f, f.listedETag("k"), f.want("buffered", "GET", "k", "").Get("ETag"))
	seen := []string{f.want("", "PUT", "k", "put", "X-Amz-Meta-Color", "red").Get("ETag")}
	attr, err := f.mount.Resolve(ctx, "k")
	f.ok(err)
	equal(f, fmt.Sprintf("%d %o %d", attr.Size, attr.Mode&meta.ModePerm, attr.UID), "3 750 1000")
	color, err := direct.Call[*meta.BytesResult](ctx, f.mount, &meta.GetXattr{Ino: attr.Ino, Name: "user.color"})
	f.ok(err)
	equal(f, string(color.Data), "red")
	for _, text := range []string{"one", "two"} {
		f.ok(f.mount.Open(attr.Ino).Write(ctx, []byte(text), 0))
		f.ok(f.mount.Do(ctx, &meta.SetAttr{Ino: attr.Ino, Set: meta.SetMtime, Mtime: attr.Mtime}))
		etag := f.listedETag("k")
		equal(f, f.want(text, "GET", "k", "").Get("ETag"), etag)
		equal(f, slices.Contains(seen, etag), false)
		seen = append(seen, etag)
	}
	f.ok(f.mount.Do(ctx, &meta.SetXattr{Ino: attr.Ino, Name: "user.lines", Value: []byte("a\r\nb: c")}))
	h := f.want("", "HEAD", "k", "")
	equal(f, h.Get("X-Amz-Meta-Color")+h.Get("X-Amz-Missing-Meta"), "red1")
}

// interrupted calls edit when the response has begun.
type interrupted struct {
	*httptest.ResponseRecorder
	edit func()
}

func (w interrupted) Write(p []byte) (int, error) {
	w.edit()
	return w.ResponseRecorder.Write(p)
}

func editsDuringGet(f *fixture) {
	text := random(smallRead + 1)
	for _, c := range []struct {
		offsets []int
		whole   bool
	}{{[]int{0}, false}, {[]int{len(text)}, true}, {[]int{0, len(text)}, false}} {
		f.want("", "PUT", "k", text)
		attr, err := f.mount.Resolve(f.Context(), "k")
		f.ok(err)
		w := interrupted{httptest.NewRecorder(), sync.OnceFunc(func() {
			for _, off := range c.offsets {
				f.ok(f.mount.Open(attr.Ino).Write(f.Context(), []byte("a change"), uint64(off)))
			}
		})}
		f.server.Config.Handler.ServeHTTP(w, signer.SignV4(*f.request("GET", "k", ""), f.key.Access, f.key.Secret, "", "any"))
		equal(f, w.Code, http.StatusOK)
		equal(f, w.Body.Len() == len(text), c.whole)
	}
}

type sha256Hasher struct{ hash.Hash }

func (sha256Hasher) Close() {}

// A body that fails a check leaves nothing.
func bodies(f *fixture) {
	for _, text := range []string{"", "data"} {
		f.want("BadDigest", "PUT", "d/k", text, "Content-MD5", "AAAAAAAAAAAAAAAAAAAAAA==")
		f.want("BadDigest", "PUT", "d/k", text, "X-Amz-Checksum-Crc32", "BAAAAA==")
		f.want("XAmzContentSHA256Mismatch", "PUT", "d/k", text, "X-Amz-Content-Sha256", strings.Repeat("0", 64))
	}
	f.want("XAmzContentSHA256Mismatch", "POST", "?delete", "<Delete><Object><Key>d/k</Key></Object></Delete>", "X-Amz-Content-Sha256", strings.Repeat("0", 64))
	trailer := []string{"X-Amz-Content-Sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER", "X-Amz-Trailer", "x-amz-checksum-crc32", "X-Amz-Decoded-Content-Length", "4"}
	f.want("BadDigest", "PUT", "d/k", "4\r\ndata\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n", trailer...)
	f.want("IncompleteBody", "PUT", "d/k", "4\r\ndata", trailer...)
	for _, cut := range []bool{false, true} {
		req := signer.StreamingSignV4(f.request("PUT", "d/k", "good"), f.key.Access, f.key.Secret, "", "any", 4, time.Now().UTC(), sha256Hasher{sha256.New()})
		signed, err := io.ReadAll(req.Body)
		f.ok(err)
		body, want := strings.Replace(string(signed), "good", "evil", 1), "SignatureDoesNotMatch"
		if cut {
			body, want = body[:strings.Index(body, "evil")+4], "IncompleteBody"
		}
		req.Body, req.ContentLength = io.NopCloser(strings.NewReader(body)), int64(len(body))
		got, _ := f.send(req)
		equal(f, got, want)
	}
	equal(f, f.names("/"), "")
	f.want("", "PUT", "d/k", "4\r\ndata\r\n0\r\nx-amz-checksum-crc32:rfPzYw==\r\n\r\n", trailer...)
	equal(f, f.want("data", "GET", "d/k", "", "X-Amz-Checksum-Mode", "ENABLED").Get("X-Amz-Checksum-Crc32"), "rfPzYw==")
}

func refusals(f *fixture) {
	f.want("", "PUT", "d/k", "old", "X-Amz-Acl", "private")
	f.want("", "PUT", "d/%256B", "the key is d/%6B, which is not d/k")
	for key, code := range map[string]string{
		"../k": "InvalidArgument", "d/./k": "InvalidArgument", "d//k": "InvalidArgument", "/k": "InvalidArgument", "a%00": "InvalidArgument",
		"e/": "InvalidArgument", strings.Repeat("x", 256): "KeyTooLongError", strings.Repeat("x/", 512) + "x": "KeyTooLongError",
		"d": "ExistingObjectIsDirectory", "d/k/x": "ObjectParentIsFile",
		"d/k?acl": "NotImplemented", "d/k?tagging": "NotImplemented", "d/k?renameObject": "NotImplemented", "?versioning": "NotImplemented",
		"d/k?partNumber=1": "NotImplemented", "d/k?x-amz-acl=public-read": "NotImplemented",
	} {
		f.want(code, "PUT", key, "new")
	}
	for _, header := range []string{"X-Amz-Acl", "X-Amz-Server-Side-Encryption", "X-Amz-Object-Lock-Mode", "X-Amz-Tagging", "If-None-Match"} {
		f.want("NotImplemented", "PUT", "d/k", "new", header, "x")
	}
	f.want("NotImplemented", "DELETE", "d/k?versionId=1", "")
	f.want("NotImplemented", "DELETE", "d/k?tagging", "")
	f.want("NotImplemented", "DELETE", "", "")
	f.want("MaxMessageLengthExceeded", "POST", "?delete", strings.Repeat(" ", maxXML+1))
	f.want("InvalidArgument", "PUT", "copy", "", "X-Amz-Copy-Source", name+"/d/../d/k")
	deleteList := func(objects string) string {
		result, _ := f.do("POST", "?delete", "<Delete>"+objects+"</Delete>")
		return result
	}
	equal(f, strings.Contains(deleteList(""), "<DeleteResult"), true)
	equal(f, deleteList(strings.Repeat("<Object><Key>d/k</Key></Object>", 1001)), "MalformedXML")
	equal(f, strings.Count(deleteList("<Object><Key>d/./k</Key></Object><Object><Key>d/k</Key><ETag></ETag></Object>"), "<Error>"), 2)
	equal(f, strings.Count(deleteList("<Object><Key>../k</Key></Object><Object><Key>absent</Key></Object>"), "<Deleted>"), 1)
	equal(f, strings.Count(deleteList("<Quiet>true</Quiet><Object><Key>absent</Key></Object>"), "<Deleted>"), 0)
	f.want("old", "GET", "d/k", "")
	equal(f, f.names("/"), "d")
}

func races(f *fixture) {
	var group sync.WaitGroup
	var winners atomic.Int32
	for i := range 6 {
		group.Go(func() {
			if got, _ := f.do("PUT", "lock", "x", "If-None-Match", "*"); got != "PreconditionFailed" {
				equal(f, got, "")
				winners.Add(1)
			}
			for range 5 {
				f.want("", "PUT", fmt.Sprint("a/b/", i), "x")
				f.want("", "DELETE", fmt.Sprint("a/b/", i), "")
				list, _ := f.do("GET", "", "")
				equal(f, strings.Contains(list, "/</Key>") || strings.Contains(list, direct.TempPrefix), false)
				f.want("", "PUT", "same", random(10_000))
				text, h := f.do("GET", "same", "")
				equal(f, h.Get("ETag"), fmt.Sprintf(`"%x"`, md5.Sum([]byte(text))))
			}
		})
	}
	group.Wait()
	equal(f, winners.Load(), 1)
	equal(f, f.names("/"), "lock same")
}

func directories(f *fixture) {
	f.make(meta.Make{Name: "mounted", Mode: meta.ModeDir | 0o755})
	f.want("", "PUT", "marker/", "")
	for _, dir := range []string{"mounted", "marker", "implied"} {
		f.want("", "PUT", dir+"/sub/k", "x")
		f.want("NoSuchKey", "GET", dir, "")
		f.want("", "DELETE", dir+"/sub/k", "")
	}
	equal(f, f.names("/"), "marker mounted")
	equal(f, fmt.Sprint(f.pages("", "", "", 9), f.pages("", "/", "", 9)), "[marker/] [marker/]")
	f.want("", "PUT", "marker/k", "x")
	for _, key := range []string{"marker/", "marker/k", "mounted/"} {
		f.want("", "DELETE", key, "")
	}
	equal(f, f.names("/"), "")

	f.want("", "PUT", "team/sub/k", "x")
	limit := uint64(1 << 20)
	_, err := f.admin.SetDirQuota(f.Context(), f.drive.Name, "/team", &limit, nil)
	f.ok(err)
	for _, key := range []string{"team/sub/k", "team/"} {
		f.want("", "DELETE", key, "")
		equal(f, f.names("/"), "team")
		equal(f, f.names("/team"), "")
	}
}

// listings compares both kinds with a sorted list.
func listings(f *fixture) {
	all := strings.Fields("a-b a.b/c a/ a/b-c/d a/b/c a/b/d/e a/b0 a0 b+%/ü c/ d-e-f d-g")
	for _, key := range all {
		_, err := f.client.PutObject(f.Context(), name, key, http.NoBody, 0, "", "", minio.PutObjectOptions{})
		f.ok(err)
	}
	f.make(meta.Make{Name: direct.TempPrefix + "x", Mode: meta.ModeRegular})
	f.make(meta.Make{Name: "a1", Mode: meta.ModeSymlink, Target: "a"})
	for _, prefix := range []string{"", "a", "a/", "a/b", "a0/", "a1/", "/", "c/"} {
		for _, delimiter := range []string{"", "/", "-", "b/"} {
			for i, after := range []string{"", "a/", "a/b/c", "a/c"} {
				var want []string
				for _, key := range all {
					rest, ok := strings.CutPrefix(key, prefix)
					if ok && delimiter != "" {
						key = prefix + strings.SplitAfter(rest, delimiter)[0]
					}
					if ok && key > after && !slices.Contains(want, key) {
						want = append(want, key)
					}
				}
				if got := f.pages(prefix, delimiter, after, i+1); !slices.Equal(got, want) {
					f.Errorf("prefix %q, delimiter %q, after %q: got %q, want %q", prefix, delimiter, after, got, want)
				}
			}
		}
	}
}

func (f *fixture) pages(prefix, delimiter, after string, limit int) (all []string) {
	merge := func(objects []minio.ObjectInfo, prefixes []minio.CommonPrefix) (keys []string) {
		for _, o := range objects {
			keys = append(keys, o.Key)
		}
		equal(f, slices.IsSorted(keys), true)
		for _, p := range prefixes {
			keys = append(keys, p.Prefix)
		}
		return slices.Sorted(slices.Values(keys))
	}
	for marker, token := after, ""; ; {
		v1, err1 := f.client.ListObjects(name, prefix, marker, delimiter, limit)
		v2, err2 := f.client.ListObjectsV2(name, prefix, after, token, delimiter, limit)
		f.ok(cmp.Or(err1, err2))
		page := merge(v1.Contents, v1.CommonPrefixes)
		equal(f, fmt.Sprint(merge(v2.Contents, v2.CommonPrefixes), v2.IsTruncated), fmt.Sprint(page, v1.IsTruncated))
		all = append(all, page...)
		if !v1.IsTruncated {
			return all
		}
		equal(f, len(page), limit)
		if f.Failed() {
			f.FailNow() // the next page may be the same
		}
		marker, token = v1.NextMarker, v2.NextContinuationToken
	}
}

// boto3 misreads the next response on a connection unless it gets "100 Continue" or the connection ends.
func emptyPutWithExpect(f *fixture) {
	req := signer.SignV4(*f.request("PUT", "empty", "", "Expect", "100-continue"), f.key.Access, f.key.Secret, "", "any")
	res, err := f.server.Client().Do(req)
	f.ok(err)
	f.ok(res.Body.Close())
	equal(f, res.StatusCode, http.StatusOK)
	equal(f, res.Close, true)
}

// A put keeps the owner that it has chosen if a delete removes its directory before the draft exists.
func vanishedDirectory(f *fixture) {
	client, err := fuseclient.Open(f.Context(), fuseclient.Config{Servers: f.cfg.Servers, Network: f.cfg.Network, Key: f.cfg.Key, Drive: f.drive.Name, Log: f.cfg.Log})
	f.ok(err)
	defer client.Close(f.Context())
	b := new(Gateway).newBucket(f.Context(), client, "/")
	defer b.Release()
	b.root = client.Root()
	f.make(meta.Make{Name: "d", Mode: meta.ModeDir | 0o755})
	chain, err := b.descend([]string{"d"})
	f.ok(err)
	f.ok(b.Remove(f.Context(), pathfs.Place{Dir: b.root, Name: "d"}, meta.ModeDir))
	draft, err := (&destination{bucket: b, names: []string{"d", "k"}, chain: chain}).newDraft()
	f.ok(err)
	file, err := b.Stat(f.Context(), draft.Ino())
	f.ok(err)
	equal(f, file.UID, 1000)
}
