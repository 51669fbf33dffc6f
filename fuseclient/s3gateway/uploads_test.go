package s3gateway

import (
	"fmt"

	"github.com/minio/minio-go/v7"

	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func (f *fixture) begin(key string) string {
	f.Helper()
	id, err := f.client.NewMultipartUpload(f.Context(), name, key, minio.PutObjectOptions{UserMetadata: map[string]string{"color": "red"}})
	f.ok(err)
	return id
}

func (f *fixture) part(key, id string, number int, text string) minio.CompletePart {
	f.Helper()
	return minio.CompletePart{PartNumber: number, ETag: f.want("", "PUT", fmt.Sprint(key, "?uploadId=", id, "&partNumber=", number), text).Get("ETag")}
}

func (f *fixture) complete(code, key, id string, parts ...minio.CompletePart) {
	f.Helper()
	_, err := f.client.CompleteMultipartUpload(f.Context(), name, key, id, parts, minio.PutObjectOptions{})
	if code == "" {
		f.ok(err)
	}
	equal(f, minio.ToErrorResponse(err).Code, code)
}

func (f *fixture) countUploads() int {
	list, err := f.client.ListMultipartUploads(f.Context(), name, "", "", "", "", 10)
	f.ok(err)
	return len(list.Uploads)
}

// The first gateway has stopped before the second continues.
func uploads(f *fixture) {
	stop, text := f.serve(), random(minPart)
	f = f.with(capability.Claims{Path: "/sub"})
	id, other := f.begin("d/k"), f.begin("d/k")
	first := f.part("d/k", id, 1, text)
	f.part("d/k", id, 7, "replaced")
	stop()
	equal(f, f.names("/")+f.names("/sub"), "sub")
	_, err := f.admin.Fork(f.Context(), "uploads", "during-upload")
	f.ok(err)
	f.serve()
	f = f.as(f.key)
	last, unused := f.part("d/k", id, 7, "end"), f.part("d/k", id, 10, "unused")
	parts, err := f.client.ListObjectParts(f.Context(), name, "d/k", id, 1, 1)
	f.ok(err)
	equal(f, fmt.Sprint(parts.NextPartNumberMarker, parts.ObjectParts[0].Size, parts.IsTruncated), "7 3 true")
	list, err := f.client.ListMultipartUploads(f.Context(), name, "d", "d/k", id, "", 1)
	f.ok(err)
	equal(f, list.Uploads[0].UploadID, other)

	stranger := f.with(capability.Claims{Path: "/other"})
	stranger.want("NoSuchUpload", "DELETE", "d/k?uploadId="+id, "")
	equal(f, stranger.countUploads(), 0)
	f.complete("NoSuchUpload", "elsewhere", id, first)
	f.complete("InvalidPart", "d/k", other, first)
	f.complete("InvalidPartOrder", "d/k", id, last, first)
	f.complete("EntityTooSmall", "d/k", id, last, unused)
	f.complete("", "d/k", id, first, last)
	f.complete("", "d/k", id, first, last)
	equal(f, f.want(text+"end", "GET", "d/k", "").Get("X-Amz-Meta-Color"), "red")
	f.want("NoSuchUpload", "PUT", "d/k?partNumber=1&uploadId="+id, "late")
	copied, err := f.client.CopyObjectPart(f.Context(), name, "d/k", name, "d/k", other, 1, minPart, 2, nil)
	f.ok(err)
	f.complete("", "d/k", other, copied)
	f.want("en", "GET", "d/k", "")
}

func quota(f *fixture) {
	call := &meta.QuotaCall{Group: f.drive.Group, Drive: f.drive.ID, MaxBytes: new(uint64(3 * minPart))}
	f.ok(f.admin.Leader(f.Context(), f.drive.Group, meta.CallSetQuota, call, &meta.Empty{}))
	id, text := f.begin("k"), random(minPart)
	f.part("k", id, 1, text+text)
	f.want("QuotaExceeded", "PUT", "k", text+"x")
	f.want("", "DELETE", "k?uploadId="+id, "")
	id = f.begin("k") // there is no room for both the parts and the object
	f.complete("", "k", id, f.part("k", id, 1, text), f.part("k", id, 2, text))
	f.want(text+text, "GET", "k", "")
	f.want("", "PUT", "rest", text)
}
