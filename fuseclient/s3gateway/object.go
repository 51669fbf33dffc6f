package s3gateway

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"golang.org/x/net/http/httpguts"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

const (
	// xattrRecord holds a record as JSON.
	xattrRecord = "trusted.agentdrive.s3"
	// These bound the metadata in a response. Python's HTTP client accepts 100 headers.
	maxMetadataBytes, maxMetadataNames = 8 << 10, 80
	maxKey                             = 1024
	emptyMD5                           = "d41d8cd98f00b204e9800998ecf8427e"
)

// storedHeaders are returned as they were sent.
var storedHeaders = []string{"Cache-Control", "Content-Disposition", "Content-Encoding", "Content-Language", "Content-Type", "Expires"}

// contentMetadata is where rclone, s3cmd and mc keep the time and hash of a file. It is not
// returned once a mount has changed the file, or they would skip the file as unchanged.
var contentMetadata = []string{"mtime", "md5chksum", "s3cmd-attrs", "mc-attrs"}

// record is what S3 knows about a file or directory beyond its attributes.
type record struct {
	Version string            `json:"version,omitempty"` // the pathfs.Version of the file that Digest describes
	Digest  digest            `json:"digest,omitzero"`
	Headers map[string]string `json:"headers,omitempty"`
	// Marker is set on a directory that was put as an object, and Implied on one that was created
	// for the keys below it and goes with the last of them.
	Marker  bool `json:"marker,omitempty"`
	Implied bool `json:"implied,omitempty"`
}

// digest describes content.
type digest struct {
	ETag      string                  `json:"etag,omitempty"` // without quotes
	Algorithm types.ChecksumAlgorithm `json:"algorithm,omitempty"`
	Type      types.ChecksumType      `json:"type,omitempty"`
	Checksum  string                  `json:"checksum,omitempty"`
	Upload    string                  `json:"upload,omitempty"`   // the id of the multipart upload that made it
	PartSize  int64                   `json:"partSize,omitempty"` // of its parts, if only the last was shorter
}

// object is an inode as S3 sees it.
type object struct {
	meta.Attr
	record
	opaque bool  // its ETag is derived from its version
	linked int64 // the Mtime of the symbolic link that led to it
}

// objectOf ignores a record that is malformed, and a digest that is out of date.
func objectOf(a meta.Attr, xattr []byte) object {
	o := object{Attr: a}
	if len(xattr) > 0 && json.Unmarshal(xattr, &o.record) != nil {
		o.record = record{}
	}
	if a.IsDir() {
		o.Digest = digest{ETag: emptyMD5}
		return o
	}
	version := pathfs.Version(a)
	if o.Version != version {
		o.Digest = digest{}
	}
	if o.opaque = o.Digest.ETag == ""; o.opaque {
		o.Digest.ETag = version + "-1"
	}
	return o
}

// isObject is false for links and special files, and for a directory that is only a prefix.
func (o *object) isObject() bool { return o.IsRegular() || o.IsDir() && o.Marker }

func (o *object) etag() string { return `"` + o.Digest.ETag + `"` }

// hasMD5 is what clients conclude from an ETag without a suffix.
func (o *object) hasMD5() bool { return !strings.Contains(o.Digest.ETag, "-") }

func (o *object) modified() time.Time { return timeOf(o.modifiedNanos()) }

// modifiedNanos advances when a link gets another target, even an older one.
func (o *object) modifiedNanos() int64 {
	if o.linked != 0 {
		return max(o.Mtime, o.linked)
	}
	return o.Mtime
}

func (o *object) length() int64 {
	if o.IsDir() {
		return 0
	}
	return int64(o.Size)
}

// timeOf has the precision of HTTP dates.
func timeOf(nanos int64) time.Time { return time.Unix(0, nanos).UTC().Truncate(time.Second) }

func isDirKey(key string) bool { return strings.HasSuffix(key, "/") }

// splitKey returns the file names in a key.
func splitKey(key string) ([]string, error) {
	names := strings.Split(strings.TrimSuffix(key, "/"), "/")
	for _, name := range names {
		if len(name) > meta.MaxName {
			return nil, apiError(http.StatusBadRequest, "KeyTooLongError", "A key is a file path: use at most 255 bytes between slashes.")
		}
		if rules.CheckName(name) != nil || strings.HasPrefix(name, pathfs.TempPrefix) {
			return nil, invalid(fmt.Sprintf(`A key is a file path, and %q cannot be a file name. Avoid ".", "..", NUL, and leading or double slashes.`, name))
		}
	}
	return names, nil
}

// descend returns the root and the inodes along a path, as far as they exist.
func (b *bucket) descend(names []string) (pathfs.Chain, error) {
	if b.absent() {
		return pathfs.Chain{b.root}, errs.E("", errs.NotExist, "", nil)
	}
	return b.Walk(b.ctx, b.root, names)
}

// find returns an object with its final ETag.
func (b *bucket) find(key string) (object, error) {
	o, _, err := b.locate(key)
	if err != nil {
		return o, err
	}
	return b.withMD5(o)
}

// locate returns an object and the result of descend, which may end in a symbolic link. It reads no content.
func (b *bucket) locate(key string) (o object, chain pathfs.Chain, err error) {
	names, err := splitKey(key)
	if err != nil {
		return o, nil, err
	}
	chain, err = b.descend(names)
	named := chain.Last()
	target := chain
	if err == nil && pathfs.IsLink(named) {
		target, err = b.Follow(b.ctx, chain)
	}
	if err == nil {
		o, err = b.load(target.Last())
	}
	if isMissing(err) || err == nil && (!o.isObject() || o.IsDir() != isDirKey(key) || o.IsDir() != named.IsDir()) {
		err = errNoSuchKey
	}
	if pathfs.IsLink(named) {
		o.linked = named.Mtime
	}
	return o, chain, err
}

func (b *bucket) load(a meta.Attr) (object, error) {
	value, err := b.Xattr(b.ctx, a, xattrRecord)
	return objectOf(a, value), err
}

// metadata returns the user attributes that can be headers, and the number of the others.
func (b *bucket) metadata(o object) (values map[string]string, missing int, err error) {
	edited := o.IsRegular() && o.Version != pathfs.Version(o.Attr)
	values, room := map[string]string{}, maxMetadataBytes
	err = b.EachUserXattr(b.ctx, o.Attr, func(name string, value []byte) error {
		switch size := len(name) + len(value); {
		case edited && slices.Contains(contentMetadata, name):
		case size > room || len(values) == maxMetadataNames || !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(string(value)):
			missing++
		default:
			values[name], room = string(value), room-size
		}
		return nil
	})
	return values, missing, err
}

// describe stores the record and user metadata of an inode whose content is complete.
func (b *bucket) describe(ino meta.Ino, rec record, metadata map[string]string) (object, error) {
	if len(metadata) > maxMetadataNames {
		return object{}, apiError(http.StatusBadRequest, "MetadataTooLarge", fmt.Sprintf("Use at most %d metadata headers.", maxMetadataNames))
	}
	for name, value := range metadata {
		if err := b.Do(b.ctx, &meta.SetXattr{Ino: ino, Name: pathfs.UserXattrPrefix + name, Value: []byte(value)}); err != nil {
			return object{}, err
		}
	}
	attr, err := b.Stat(b.ctx, ino)
	if err != nil {
		return object{}, err
	}
	if attr.IsRegular() {
		rec.Version = pathfs.Version(attr)
	}
	value, err := json.Marshal(rec)
	if err == nil {
		err = b.Do(b.ctx, &meta.SetXattr{Ino: ino, Name: xattrRecord, Value: value})
	}
	return objectOf(attr, value), err
}

// headers returns the request's storedHeaders.
func (r *request) headers() map[string]string {
	values := map[string]string{}
	for _, name := range storedHeaders {
		list := strings.Split(strings.Join(r.in.Header.Values(name), ","), ",")
		list = slices.DeleteFunc(list, func(s string) bool { return name == "Content-Encoding" && strings.TrimSpace(s) == "aws-chunked" })
		if value := strings.TrimSpace(strings.Join(list, ",")); value != "" {
			values[name] = value
		}
	}
	return values
}

// withQueryMetadata adds the metadata that a presigner has moved to the query.
func (r *request) withQueryMetadata(metadata map[string]string) map[string]string {
	for name, values := range r.in.URL.Query() {
		if name, ok := strings.CutPrefix(strings.ToLower(name), "x-amz-meta-"); ok {
			metadata[name] = strings.Join(values, ",")
		}
	}
	return metadata
}
