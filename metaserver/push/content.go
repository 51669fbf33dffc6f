package push

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
)

// Sizes of the parts of an upload. Marks depend on them, so they must not change.
const (
	minPartSize = 16 << 20
	maxParts    = 10_000
)

func partSize(size int64) int64 { return max(minPartSize, (size+maxParts-1)/maxParts) }

// digest identifies the content of a file or an object.
type digest struct {
	parts [][]byte // the MD5 of each part; an empty file has one part
	// etag is the ETag that S3 gives to this content if a push uploads it, unless the bucket encrypts with KMS.
	etag string
}

// digestOf reads size bytes, and adds them to bytesRead as it goes.
func digestOf(r io.Reader, size int64, bytesRead *atomic.Int64) (*digest, error) {
	d, ofParts := new(digest), md5.New()
	for offset := int64(0); offset < size || offset == 0; offset += partSize(size) {
		ofPart := md5.New()
		if _, err := io.CopyN(io.MultiWriter(ofPart, counter{bytesRead}), r, min(partSize(size), size-offset)); err != nil {
			return nil, err
		}
		sum := ofPart.Sum(nil)
		d.parts = append(d.parts, sum)
		ofParts.Write(sum)
	}
	d.etag = hex.EncodeToString(d.parts[0])
	if len(d.parts) > 1 {
		d.etag = fmt.Sprintf("%x-%d", ofParts.Sum(nil), len(d.parts))
	}
	return d, nil
}

// counter counts the bytes that are written to it.
type counter struct{ bytes *atomic.Int64 }

func (c counter) Write(p []byte) (int, error) {
	c.bytes.Add(int64(len(p)))
	return len(p), nil
}

func (p *pusher) digestFile(ctx context.Context, e *entry) error {
	if e.digest != nil {
		return nil
	}
	r, err := p.files.Open(ctx, e.path, 0, int64(e.size))
	if err != nil {
		return err
	}
	defer r.Close()
	e.digest, err = digestOf(r, int64(e.size), &p.Progress.BytesRead)
	return err
}

// markHeader is the metadata of an object that holds its mark.
const markHeader = "X-Amz-Meta-Agentdrive-Push"

// mark says which push has uploaded an object.
type mark struct {
	owner        string // from ownerOf
	snapshotTime int64  // orders the pushes of one fork
	etag         string // of the uploaded content's digest
}

// ownerOf includes the key, because a copy of an object to another key keeps the mark.
func ownerOf(forkID, key string) string {
	sum := sha256.Sum256([]byte(forkID + "/" + key))
	return hex.EncodeToString(sum[:12])
}

func (m mark) String() string { return fmt.Sprintf("%s %d %s", m.owner, m.snapshotTime, m.etag) }

// parseMark returns the zero mark for any text that is not a mark.
func parseMark(text string) (m mark) {
	if _, err := fmt.Sscanf(text, "%s %d %s", &m.owner, &m.snapshotTime, &m.etag); err != nil {
		return mark{}
	}
	return m
}

// content is what an upload sends.
type content struct {
	size    int64
	digest  *digest
	headers http.Header
	open    func(ctx context.Context, offset, size int64) (io.ReadCloser, error)
}

func (p *pusher) contentOf(e *entry) content {
	return content{
		size: int64(e.size), digest: e.digest, headers: e.headers,
		open: func(ctx context.Context, offset, size int64) (io.ReadCloser, error) {
			return p.files.Open(ctx, e.path, offset, size)
		},
	}
}
