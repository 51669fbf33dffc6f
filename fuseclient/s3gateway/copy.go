package s3gateway

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"agentdrive/fuseclient"
	"agentdrive/metaserver/meta"
)

func (r *request) openSource(header, targetBucket string, conditions backend.PreConditions) (*source, error) {
	// Not backend.ParseCopySource, which takes an escaped "?versionId=" in a key for a version.
	escaped, version, _ := strings.Cut(header, "?versionId=")
	if !isCurrent(version) {
		return nil, unsupported("Versioning")
	}
	full, err := url.QueryUnescape(escaped)
	if err != nil {
		return nil, s3err.GetInvalidArgumentErr(s3err.InvalidArgCopySourceEncoding, header)
	}
	name, key, _ := strings.Cut(strings.TrimPrefix(full, "/"), "/")
	s := &source{bucket: r.bucket, key: key}
	if name != targetBucket {
		if s.bucket, err = r.openBucket(name, false); err != nil {
			return nil, err
		}
	}
	if s.object, err = s.bucket.find(key); err != nil {
		return nil, err
	}
	if s.check(conditions) != nil {
		return nil, s3err.GetAPIError(s3err.ErrPreconditionFailed)
	}
	s.size = s.length()
	return s, nil
}

// copyTo shares blocks within a bucket. It reads the data only from another bucket, or to compute a checksum.
func (r *request) copyTo(f *fuseclient.File, s *source, a types.ChecksumAlgorithm) (d digest, err error) {
	data := io.Reader(http.NoBody)
	if s.size > 0 {
		data = r.read(s.bucket, s.Ino, s.off, s.size)
	}
	hashed, err := utils.NewHashReader(data, "", hashType(a))
	if err != nil {
		return d, s3err.GetAPIError(s3err.ErrInvalidChecksumAlgorithm)
	}
	if s.bucket != r.bucket || s.size == 0 {
		err = r.bucket.write(f, hashed, s.size)
	} else if err = s.bucket.clone(&meta.Clone{Ino: f.Ino(), Len: uint64(s.size), Source: s.Ino, SourceOff: uint64(s.off)}); err == nil && a != "" {
		hashed.SetReader(r.read(r.bucket, f.Ino(), 0, s.size)) // unlike the source, it cannot change
		_, err = io.Copy(io.Discard, hashed)
	}
	grown := false
	if err == nil && s.size > 0 {
		grown, err = s.checkUnchanged(func() (uint64, error) { return r.bucket.hashOf(f.Ino(), 0, s.size) })
	}
	if s.size == s.length() && !grown && s.hasMD5() {
		d = s.Digest
	}
	if a != "" {
		d.Algorithm, d.Type, d.Checksum = a, types.ChecksumTypeFullObject, hashed.Sum()
	}
	return d, err
}

func (r *request) CopyObject(_ context.Context, in s3response.CopyObjectInput) (out s3response.CopyObjectOutput, err error) {
	s, err := r.openSource(*in.CopySource, *in.Bucket, backend.PreConditions{
		IfMatch: in.CopySourceIfMatch, IfNoneMatch: in.CopySourceIfNoneMatch,
		IfModSince: in.CopySourceIfModifiedSince, IfUnmodeSince: in.CopySourceIfUnmodifiedSince,
	})
	if err != nil {
		return out, err
	}
	headers, metadata := r.headers(), r.withQueryMetadata(in.Metadata)
	if in.MetadataDirective != types.MetadataDirectiveReplace {
		if s.bucket == r.bucket && s.key == *in.Key {
			return out, s3err.GetAPIError(s3err.ErrInvalidCopyDest)
		}
		headers = s.Headers
		if metadata, _, err = s.bucket.metadata(s.object); err != nil {
			return out, err
		}
	}
	o, err := r.store(*in.Key, s.size, headers, metadata, func(f *fuseclient.File) (digest, error) {
		return r.copyTo(f, s, types.ChecksumAlgorithm(strings.ToUpper(string(in.ChecksumAlgorithm))))
	})
	if err == nil {
		o, err = r.bucket.withMD5(o)
	}
	out.CopyObjectResult = &s3response.CopyObjectResult{ETag: new(o.etag()), LastModified: new(timeOf(o.Mtime)), ChecksumType: o.Digest.Type}
	*checksumField(out.CopyObjectResult, o.Digest.Algorithm) = &o.Digest.Checksum
	return out, err
}

func (r *request) UploadPartCopy(_ context.Context, in *s3.UploadPartCopyInput) (out s3response.CopyPartResult, err error) {
	s, err := r.openSource(*in.CopySource, *in.Bucket, backend.PreConditions{
		IfMatch: in.CopySourceIfMatch, IfNoneMatch: in.CopySourceIfNoneMatch,
		IfModSince: in.CopySourceIfModifiedSince, IfUnmodeSince: in.CopySourceIfUnmodifiedSince,
	})
	if err != nil {
		return out, err
	}
	if s.off, s.size, err = backend.ParseCopySourceRange(s.length(), *in.CopySourceRange); err != nil {
		return out, err
	}
	s.size = min(s.size, s.length()-s.off) // the library makes an open range one byte too long
	o, err := r.bucket.addPart(*in.Key, *in.UploadId, *in.PartNumber, func(f *fuseclient.File, a types.ChecksumAlgorithm) (digest, error) {
		return r.copyTo(f, s, a)
	})
	out.ETag, out.LastModified = new(o.etag()), timeOf(o.Mtime)
	*checksumField(&out, o.Digest.Algorithm) = &o.Digest.Checksum
	return out, err
}
