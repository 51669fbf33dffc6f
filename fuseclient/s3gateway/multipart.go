package s3gateway

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"agentdrive/fuseclient"
)

const (
	maxParts = 10000
	minPart  = 5 << 20 // except for the last
	// defaultPart is the size of the parts in which a large file is read.
	defaultPart = 64 << 20
)

func (r *request) CreateMultipartUpload(_ context.Context, in s3response.CreateMultipartUploadInput) (out s3response.InitiateMultipartUploadResult, err error) {
	if isDirKey(*in.Key) {
		return out, errDirContent
	}
	if _, err := r.destination(*in.Key); err != nil {
		return out, err
	}
	if err := r.bucket.keepRoot(); err != nil {
		return out, err
	}
	draft, err := r.bucket.Scope.NewDraft(r.ctx, r.bucket.root.Ino, 0)
	if err != nil {
		return out, err
	}
	rec := record{Headers: r.headers(), Digest: digest{Algorithm: in.ChecksumAlgorithm, Type: in.ChecksumType}}
	upload, err := r.bucket.describe(draft.Ino(), rec, r.withQueryMetadata(in.Metadata))
	if err != nil {
		return out, err
	}
	out.Bucket, out.Key, out.UploadId = *in.Bucket, *in.Key, fmt.Sprintf(uploadIDFormat, upload.Btime, uint64(upload.Ino))
	return out, r.bucket.retain(upload.Ino, uploadName(out.Key, out.UploadId))
}

func (r *request) UploadPart(_ context.Context, in *s3.UploadPartInput) (*s3.UploadPartOutput, error) {
	o, err := r.bucket.addPart(*in.Key, *in.UploadId, *in.PartNumber, func(f *fuseclient.File, want types.ChecksumAlgorithm) (digest, error) {
		sent := cmp.Or(in.ChecksumAlgorithm, want)
		if want != "" && sent != want {
			return digest{}, s3err.GetChecksumTypeMismatchErr(want, sent)
		}
		return r.receive(f, in.Body, *in.ContentLength, sent)
	})
	if err != nil {
		return nil, err
	}
	o.Digest.setChecksumHeaders(r.out.Header())
	return &s3.UploadPartOutput{ETag: new(o.etag())}, nil
}

func (r *request) AbortMultipartUpload(_ context.Context, in *s3.AbortMultipartUploadInput) error {
	upload, err := r.bucket.findUpload(*in.Key, *in.UploadId)
	if err != nil {
		return err
	}
	return r.bucket.endUpload(upload, *in.UploadId)
}

func (r *request) CompleteMultipartUpload(_ context.Context, in *s3.CompleteMultipartUploadInput) (out s3response.CompleteMultipartUploadResult, _ string, _ error) {
	o, err := r.complete(in)
	if err != nil { // it may be the retry of a request that succeeded
		var findErr error
		if o, _, findErr = r.bucket.locate(*in.Key); findErr != nil || o.Digest.Upload == "" || o.Digest.Upload != *in.UploadId {
			return out, "", err
		}
	}
	out.Bucket, out.Key, out.ETag = in.Bucket, in.Key, new(o.etag())
	if o.Digest.Checksum != "" {
		*checksumField(&out, o.Digest.Algorithm), out.ChecksumType = &o.Digest.Checksum, &o.Digest.Type
	}
	return out, "", nil
}

func (r *request) complete(in *s3.CompleteMultipartUploadInput) (o object, err error) {
	b := r.bucket
	upload, err := b.findUpload(*in.Key, *in.UploadId)
	if err != nil {
		return o, err
	}
	if isDirKey(*in.Key) {
		return o, errDirContent
	}
	parts, size, err := b.chosenParts(in)
	if err != nil {
		return o, err
	}
	content, err := r.completedDigest(upload.Digest, parts, in)
	if err != nil {
		return o, err
	}
	metadata, _, err := b.metadata(upload)
	if err != nil {
		return o, err
	}
	o, err = r.store(*in.Key, size, upload.Headers, metadata, func(f *fuseclient.File) (digest, error) { return content, b.join(f.Ino(), parts) })
	if err != nil {
		return o, err
	}
	return o, b.endUpload(upload, *in.UploadId)
}

// chosenParts checks the client's list against the stored parts.
func (b *bucket) chosenParts(in *s3.CompleteMultipartUploadInput) (chosen []part, size int64, err error) {
	stored, err := b.parts(*in.UploadId)
	if err != nil {
		return nil, 0, err
	}
	for i, want := range in.MultipartUpload.Parts {
		number, etag := int(aws.ToInt32(want.PartNumber)), strings.Trim(aws.ToString(want.ETag), `"`)
		if i > 0 && number <= chosen[i-1].number {
			return nil, 0, s3err.GetAPIError(s3err.ErrInvalidPartOrder)
		}
		// Not only the latest: an attempt that the client gave up may have finished after its retry.
		at := slices.IndexFunc(stored, func(p part) bool {
			sum := aws.ToString(*checksumField(&want, p.Digest.Algorithm))
			return p.number == number && p.Digest.ETag == etag && (sum == "" || sum == p.Digest.Checksum)
		})
		if at < 0 {
			return nil, 0, s3err.GetInvalidPartErr(*in.UploadId, int32(number), etag)
		}
		if i > 0 && chosen[i-1].Size < minPart {
			return nil, 0, s3err.GetEntityTooSmallErr(chosen[i-1].length(), minPart)
		}
		chosen, size, stored = append(chosen, stored[at]), size+stored[at].length(), stored[at+1:]
	}
	if in.MpuObjectSize != nil && *in.MpuObjectSize != size {
		return nil, 0, s3err.GetIncorrectMpObjectSizeErr(size, *in.MpuObjectSize)
	}
	return chosen, size, nil
}

// completedDigest computes the digest of the object, and compares it with the client's checksum.
func (r *request) completedDigest(d digest, parts []part, in *s3.CompleteMultipartUploadInput) (digest, error) {
	if in.ChecksumType != "" && in.ChecksumType != d.Type {
		return d, s3err.GetChecksumTypeMismatchOnMpErr(d.Type)
	}
	d.Upload = *in.UploadId
	d, err := d.combine(parts)
	if err != nil {
		return d, err
	}
	for _, a := range d.Algorithm.Values() {
		sent := r.in.Header.Get(checksumHeader(a))
		if sent != "" && a != d.Algorithm {
			return d, s3err.GetChecksumTypeMismatchErr(d.Algorithm, a)
		} else if sent != "" && sent != d.Checksum && !strings.HasPrefix(d.Checksum, sent+"-") {
			return d, s3err.GetChecksumBadDigestErr(a)
		}
	}
	return d, nil
}

func (r *request) ListParts(_ context.Context, in *s3.ListPartsInput) (out s3response.ListPartsResult, err error) {
	upload, err := r.bucket.findUpload(*in.Key, *in.UploadId)
	if err != nil {
		return out, err
	}
	after, _ := strconv.Atoi(*in.PartNumberMarker) // the library has checked it; it may be empty
	out = s3response.ListPartsResult{
		Bucket: *in.Bucket, Key: *in.Key, UploadID: *in.UploadId, PartNumberMarker: after, MaxParts: int(*in.MaxParts),
		StorageClass: types.StorageClassStandard, ChecksumAlgorithm: upload.Digest.Algorithm, ChecksumType: upload.Digest.Type,
	}
	parts, err := r.bucket.parts(*in.UploadId)
	for _, p := range parts {
		if p.number <= max(after, out.NextPartNumberMarker) {
			continue
		}
		if out.IsTruncated = len(out.Parts) == out.MaxParts; out.IsTruncated {
			break
		}
		entry := s3response.Part{PartNumber: p.number, ETag: p.etag(), Size: p.length(), LastModified: timeOf(p.Mtime)}
		*checksumField(&entry, p.Digest.Algorithm) = &p.Digest.Checksum
		out.Parts, out.NextPartNumberMarker = append(out.Parts, entry), p.number
	}
	return out, err
}

func (r *request) ListMultipartUploads(_ context.Context, in *s3.ListMultipartUploadsInput) (s3response.ListMultipartUploadsResult, error) {
	encoding, encode := r.encoding()
	out := s3response.ListMultipartUploadsResult{
		Bucket: *in.Bucket, Prefix: *encode(*in.Prefix), Delimiter: *encode(*in.Delimiter), EncodingType: string(encoding),
		KeyMarker: *encode(*in.KeyMarker), UploadIDMarker: *in.UploadIdMarker, MaxUploads: int(*in.MaxUploads),
	}
	last := *in.KeyMarker
	from := max(*in.Prefix, last+"\x00"+cmp.Or(*in.UploadIdMarker, "\xff")+"\x00")
	err := r.bucket.eachRetained(uploadNames, from, func(name string, o object) bool {
		key, id, _ := strings.Cut(name, "\x00")
		common := commonPrefix(key, *in.Prefix, *in.Delimiter)
		switch {
		case !strings.HasPrefix(key, *in.Prefix):
			return false
		case common != "" && common <= last:
		case len(out.Uploads)+len(out.CommonPrefixes) == out.MaxUploads:
			out.IsTruncated = true
		case common != "":
			out.CommonPrefixes = append(out.CommonPrefixes, s3response.CommonPrefix{Prefix: *encode(common)})
			last, out.NextUploadIDMarker = common, ""
		default:
			out.Uploads = append(out.Uploads, s3response.Upload{
				Key: *encode(key), UploadID: id, Initiated: timeOf(o.Btime), StorageClass: types.StorageClassStandard,
				ChecksumAlgorithm: o.Digest.Algorithm, ChecksumType: o.Digest.Type,
			})
			last, out.NextUploadIDMarker = key, id
		}
		return !out.IsTruncated
	})
	out.NextKeyMarker = *encode(last)
	return out, err
}
