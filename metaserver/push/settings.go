package push

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"

	"agentdrive/internal/bucket"
	"agentdrive/internal/s3"
)

const (
	encryptionHeader = encrypt.SseGenericHeader // also starts the names of the other headers about encryption
	taggingHeader    = "X-Amz-Tagging"
	metadataPrefix   = "X-Amz-Meta-"
)

// keptHeaders pass from an object to its successor, beside its encryption, its metadata and its tags.
var keptHeaders = []string{
	"Cache-Control", "Content-Disposition", "Content-Encoding", "Content-Language", "Content-Type", "Expires",
	"X-Amz-Storage-Class", "X-Amz-Website-Redirect-Location",
}

// contentMetadata is where rclone and s3cmd keep an object's checksum and time. With other content, they would report corruption or skip the change.
var contentMetadata = []string{metadataPrefix + "Md5chksum", metadataPrefix + "Mtime", metadataPrefix + "S3cmd-Attrs"}

// magicNumbers start the content that has a Content-Encoding.
var magicNumbers = map[string]string{"gzip": "\x1f\x8b", "zstd": "\x28\xb5\x2f\xfd"}

// rawHeaders adds headers to an upload as they are. The library's options cannot express
// all of them, and its interface for encryption is the only way to have other headers signed.
type rawHeaders http.Header

func (rawHeaders) Type() encrypt.Type       { return encrypt.S3 }
func (h rawHeaders) Marshal(to http.Header) { maps.Copy(to, h) }

func encryptionOf(headers http.Header) http.Header {
	only := http.Header{}
	for name, values := range headers {
		if strings.HasPrefix(name, encryptionHeader) {
			only[name] = values
		}
	}
	return only
}

// chooseEncryption returns the strongest encryption of the candidates and the job, and the first among equals. A job's KMS key always applies.
func (j *Job) chooseEncryption(candidates ...http.Header) (best http.Header) {
	if j.KMSKey != "" {
		return http.Header{encryptionHeader: {cmp.Or(j.Encryption, "aws:kms")}, encrypt.SseKmsKeyID: {j.KMSKey}}
	}
	strength := func(h http.Header) int {
		return slices.Index([]string{"aws:kms", "aws:kms:dsse"}, h.Get(encryptionHeader))
	}
	for _, h := range append(candidates, http.Header{encryptionHeader: {j.Encryption}}) {
		if h.Get(encryptionHeader) != "" && (best == nil || strength(h) > strength(best)) {
			best = encryptionOf(h)
		}
	}
	return best
}

// chooseSettings sets the headers of an upload. They come from the object that the file was renamed
// or copied from, or else from the object that the upload replaces.
func (p *pusher) chooseSettings(ctx context.Context, e *entry) error {
	replaced, err := p.settingsOf(ctx, e, e.key, e.object)
	if err != nil {
		return err
	}
	inherited := replaced
	if key, version := p.originOf(e); key != e.key {
		origin, err := p.bucket.statVersion(ctx, key, version)
		if err == nil && origin != nil {
			inherited, err = p.settingsOf(ctx, e, key, origin)
		} else if e.object == nil && len(e.file.Reads) > 0 {
			e.dropped = append(e.dropped, fmt.Sprintf("the settings of %q, because that object is gone", key))
		}
		if err != nil {
			return err
		}
	}
	e.headers = http.Header{"Content-Type": {cmp.Or(mime.TypeByExtension(path.Ext(e.key)), "application/octet-stream")}}
	maps.Copy(e.headers, inherited)
	maps.DeleteFunc(e.headers, func(name string, _ []string) bool { return strings.HasPrefix(name, encryptionHeader) })
	maps.Copy(e.headers, p.chooseEncryption(replaced, inherited))
	for _, name := range slices.Sorted(maps.Keys(replaced)) {
		if e.headers.Get(name) != replaced.Get(name) && name != encryptionHeader {
			e.dropped = append(e.dropped, "the replaced object's "+name)
		}
	}
	for _, name := range contentMetadata {
		if e.file.Object == nil && e.headers[name] != nil {
			e.headers.Del(name)
			e.dropped = append(e.dropped, name+", which describes the old content")
		}
	}
	e.headers.Set(markHeader, mark{ownerOf(p.forkID, e.key), p.snapshots.current.Created, e.digest.etag}.String())
	return p.dropFalseEncoding(ctx, e)
}

// warnOfLostSettings covers the renames that leave no trace, such as `mv a b; sed -i s/x/y/ b`: the fork has
// removed an object from which no upload descends, and some upload lacks its settings.
func (p *pusher) warnOfLostSettings(uploads []*entry) {
	origins := map[string]bool{}
	for _, e := range uploads {
		key, _ := p.originOf(e)
		origins[key] = true
	}
	removed := slices.DeleteFunc(p.entriesWith(Delete, Keep), func(e *entry) bool { return origins[e.key] || e.object.size == 0 })
	warn := func(had, lacks func(*entry) bool, format string) {
		if i, j := slices.IndexFunc(removed, had), slices.IndexFunc(uploads, lacks); i >= 0 && j >= 0 {
			p.bucket.warnings = append(p.bucket.warnings, fmt.Sprintf(format, "/"+removed[i].path, "/"+uploads[j].path))
		}
	}
	wasEncrypted := func(e *entry) bool { return e.object.headers.Get(encryptionHeader) != "" }
	isPlain := func(e *entry) bool { return e.headers.Get(encryptionHeader) == "" }
	warn(wasEncrypted, isPlain, "the removed file %q was encrypted, but uploads such as %q get only the bucket's default encryption unless the push has --sse")
	isNew := func(e *entry) bool {
		key, _ := p.originOf(e)
		return e.object == nil && key == e.key
	}
	warn((*entry).hadSettings, isNew, "the removed file %q had tags, metadata or headers, which new files such as %q do not get")
}

// hadSettings ignores the content type, which every object has.
func (e *entry) hadSettings() bool {
	for name := range e.object.headers {
		if name == taggingHeader+"-Count" || strings.HasPrefix(name, metadataPrefix) && name != markHeader || name != "Content-Type" && slices.Contains(keptHeaders, name) {
			return true
		}
	}
	return false
}

// originOf returns the object from which a file descends.
func (p *pusher) originOf(e *entry) (key, version string) {
	switch {
	case e.file.Object != nil:
		return e.file.Object.Key, e.file.Object.Version
	case e.object != nil && e.object.mark.owner == ownerOf(p.forkID, e.key): // an earlier push has passed the settings on
	case e.renamedFrom != "" && utf8.ValidString(e.renamedFrom) && len(p.bucket.prefix+e.renamedFrom) <= maxKeyLength:
		return p.bucket.prefix + e.renamedFrom, ""
	case len(e.file.Reads) > 0:
		return e.file.Reads[0], ""
	}
	return e.key, ""
}

// settingsOf returns the headers that give an upload the settings of an object, which may be nil. It notes in e what they lack.
func (p *pusher) settingsOf(ctx context.Context, e *entry, key string, o *object) (http.Header, error) {
	if o == nil {
		return nil, nil
	}
	settings := encryptionOf(o.headers)
	for name, values := range o.headers {
		if name = strings.TrimPrefix(name, s3.UnparsedPrefix); slices.Contains(keptHeaders, name) {
			settings[name] = values
		} else if strings.HasPrefix(name, metadataPrefix) && name != markHeader {
			settings.Set(name, mime.BEncoding.Encode("UTF-8", strings.Join(values, ","))) // the library has decoded what is not ASCII
		}
	}
	if o.headers.Get("X-Amz-Object-Lock-Mode") != "" || o.headers.Get("X-Amz-Object-Lock-Legal-Hold") == "ON" {
		e.dropped = append(e.dropped, "the Object Lock, which stays with the old version")
	}
	if o.headers.Get("X-Amz-Missing-Meta") != "" {
		e.dropped = append(e.dropped, "metadata that the store cannot send as headers")
	}
	// Most buckets have no ACLs, and most policies do not allow this request, so a failure is not reported.
	if acl, err := p.bucket.client.GetObjectACL(ctx, p.bucket.bucket, key); err == nil && len(acl.Grant) > 1 {
		e.dropped = append(e.dropped, "the ACL, which gives access to others than the owner")
	}
	// S3 counts an object's tags only for those who may read them, so a missing count proves nothing.
	tagSet, err := p.bucket.client.GetObjectTagging(ctx, p.bucket.bucket, key, minio.GetObjectTaggingOptions{VersionID: o.askedVersion})
	switch {
	case err == nil && tagSet.Count() > 0:
		settings.Set(taggingHeader, tagSet.String())
	case err == nil, minio.ToErrorResponse(err).StatusCode == http.StatusNotImplemented:
	case bucket.IsTemporary(err) && err != io.EOF: // that is a complete reply without XML
		return nil, p.bucket.explain(err)
	default:
		e.dropped = append(e.dropped, "any tags, because they cannot be read; allow s3:GetObjectTagging")
	}
	return settings, ctx.Err()
}

// dropFalseEncoding removes a Content-Encoding that the new content does not have, because clients could not read such an object.
func (p *pusher) dropFalseEncoding(ctx context.Context, e *entry) error {
	name := e.headers.Get("Content-Encoding")
	magic, known := magicNumbers[name]
	if !known {
		return nil
	}
	r, err := p.files.Open(ctx, e.path, 0, min(int64(len(magic)), int64(e.size)))
	if err != nil {
		return err
	}
	defer r.Close()
	start, err := io.ReadAll(r)
	if string(start) != magic {
		e.headers.Del("Content-Encoding")
		e.dropped = append(e.dropped, "Content-Encoding, because the file is not in the format "+name)
	}
	return err
}
