package s3gateway

import (
	"cmp"
	"crypto/md5"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3api/middlewares"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"agentdrive/fuseclient"
)

func hashType(a types.ChecksumAlgorithm) utils.HashType {
	return cmp.Or(utils.HashType(strings.ToLower(string(a))), utils.HashTypeNone)
}

func checksumHeader(a types.ChecksumAlgorithm) string { return "X-Amz-Checksum-" + string(a) }

// checksumField returns the field for an algorithm: the library's structs have ten of them.
func checksumField[T s3response.Part | s3response.CopyPartResult | s3response.CopyObjectResult |
	s3response.CompleteMultipartUploadResult | types.CompletedPart](x *T, a types.ChecksumAlgorithm) **string {
	if f := reflect.ValueOf(x).Elem().FieldByName("Checksum" + string(a)); f.IsValid() {
		if field, ok := reflect.TypeAssert[**string](f.Addr()); ok {
			return field
		}
	}
	return new(*string)
}

func (d digest) setChecksumHeaders(h http.Header) {
	if d.Checksum != "" {
		h.Set(checksumHeader(d.Algorithm), d.Checksum)
		h.Set("X-Amz-Checksum-Type", string(d.Type))
	}
}

// receive writes the body of an upload to a file, and verifies it.
func (r *request) receive(f *fuseclient.File, body io.Reader, size int64, a types.ChecksumAlgorithm) (d digest, err error) {
	if size < 0 {
		return d, s3err.GetAPIError(s3err.ErrMissingContentLength)
	} else if size > maxPut {
		return d, s3err.GetEntityTooLargeErr(size, maxPut)
	}
	limited := &payload{raw: r.body, decoded: body, left: size, exact: true}
	if r.in.ContentLength < 0 && r.in.Header.Get("X-Amz-Decoded-Content-Length") == "" && f != nil {
		size, limited.left, limited.exact = unknownSize, maxPut, false
	}
	// The library verifies Content-MD5 and trailers, but not checksum headers.
	hashed := hashType(a)
	trailer, ok := body.(middlewares.ChecksumReader)
	inTrailer := ok && trailer.Algorithm() != ""
	if inTrailer {
		hashed = utils.HashTypeNone
	}
	checked, err := utils.NewHashReader(limited, r.in.Header.Get(checksumHeader(a)), hashed)
	if err != nil {
		return d, s3err.GetAPIError(s3err.ErrInvalidChecksumAlgorithm)
	}
	sum, err := base64.StdEncoding.DecodeString(r.in.Header.Get("Content-MD5"))
	if err != nil {
		return d, err
	}
	if len(sum) == 0 {
		hash := md5.New()
		err = r.bucket.write(f, io.TeeReader(checked, hash), size)
		sum = hash.Sum(nil)
	} else {
		err = r.bucket.write(f, checked, size)
	}
	d = digest{ETag: hex.EncodeToString(sum), Algorithm: a, Checksum: checked.Sum()}
	if inTrailer {
		d.Checksum = trailer.Checksum()
	}
	if a != "" {
		d.Type = types.ChecksumTypeFullObject
	}
	if err == nil && a != "" && d.Checksum == "" {
		err = s3err.GetAPIError(s3err.ErrMalformedTrailer)
	}
	if err != nil {
		return d, err
	}
	return d, r.recheck()
}

// combine returns the digest of a multipart object, with the Algorithm and Type of d.
func (d digest) combine(parts []part) (_ digest, err error) {
	hash := md5.New()
	for _, p := range parts {
		sum, err := hex.DecodeString(strings.TrimSuffix(p.Digest.ETag, "-1"))
		if err != nil || d.Algorithm != "" && p.Digest.Algorithm != d.Algorithm {
			return d, s3err.GetAPIError(s3err.ErrInvalidPart)
		}
		hash.Write(sum)
	}
	d.ETag = fmt.Sprintf("%x-%d", hash.Sum(nil), len(parts))
	first, last := parts[0], parts[len(parts)-1]
	if last.Size > 0 && last.Size <= first.Size && !slices.ContainsFunc(parts[:len(parts)-1], func(p part) bool { return p.Size != first.Size }) {
		d.PartSize = first.length()
	}
	switch d.Type {
	case types.ChecksumTypeFullObject:
		d.Checksum = parts[0].Digest.Checksum
		for _, p := range parts[1:] {
			if d.Checksum, err = utils.AddCRCChecksum(d.Algorithm, d.Checksum, p.Digest.Checksum, p.length()); err != nil {
				return d, err
			}
		}
	case types.ChecksumTypeComposite:
		composite, err := utils.NewCompositeChecksumReader(hashType(d.Algorithm))
		for i := 0; i < len(parts) && err == nil; i++ {
			err = composite.Process(parts[i].Digest.Checksum)
		}
		if err != nil {
			return d, err
		}
		d.Checksum = fmt.Sprintf("%s-%d", composite.Sum(), len(parts))
	}
	return d, nil
}
