package s3gateway

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3response"

	"agentdrive/fuseclient/direct"
	"agentdrive/metaserver/meta"
)

// maxPageKeys bounds the bytes of the keys in a page. Escaped, they must fit the library's limit of 4 MiB.
const maxPageKeys = 640 << 10

// listing collects a page of keys, by walking directories in the order of meta.SortKey.
type listing struct {
	*bucket
	prefix, delimiter string
	limit             int
	encode            func(string) *string
	owner             *types.Owner

	last      string // the marker, and then the last key or prefix of the page
	objects   []s3response.Object
	prefixes  []types.CommonPrefix
	bytes     int
	truncated bool
}

// commonPrefix returns the prefix that stands for a key in a listing, or "".
func commonPrefix(key, prefix, delimiter string) string {
	rest, ok := strings.CutPrefix(key, prefix)
	if i := strings.Index(rest, delimiter); ok && i >= 0 && delimiter != "" {
		return key[:len(prefix)+i+len(delimiter)]
	}
	return ""
}

func (l *listing) count() int { return len(l.objects) + len(l.prefixes) }

// from returns the least key that can still be added.
func (l *listing) from() string {
	if common := commonPrefix(l.last, l.prefix, l.delimiter); common != "" {
		return common + strings.Repeat("\xff", meta.MaxName+1)
	}
	return max(l.prefix, l.last+"\x00")
}

// admit takes room in the page, or marks it as truncated.
func (l *listing) admit(key string) bool {
	if l.truncated = l.count() == l.limit || l.bytes > maxPageKeys; !l.truncated {
		l.last, l.bytes = key, l.bytes+len(key)
	}
	return !l.truncated
}

func (l *listing) run() error {
	base := l.prefix[:strings.LastIndex(l.prefix, "/")+1]
	if l.limit == 0 || l.absent() {
		return nil
	} else if base == "" {
		return l.walk("", l.root.Ino)
	}
	names, err := splitKey(base)
	if err != nil {
		return nil // no key has this prefix
	}
	chain, err := l.descend(names)
	if isMissing(err) || err == nil && !chain[len(names)].IsDir() {
		return nil
	} else if err != nil {
		return err
	}
	dir, err := l.load(chain[len(names)])
	if err != nil {
		return err
	}
	return l.visit(base, dir)
}

// visit adds a file, or a directory and what is below it.
func (l *listing) visit(key string, o object) error {
	if o.IsDir() && o.Implied && o.Size == 0 {
		return nil
	}
	if common := commonPrefix(key, l.prefix, l.delimiter); common != "" {
		if common > l.last && l.admit(common) {
			l.prefixes = append(l.prefixes, types.CommonPrefix{Prefix: l.encode(common)})
		}
		return nil
	}
	if o.isObject() && key >= l.from() && l.admit(key) {
		l.objects = append(l.objects, s3response.Object{
			Key: l.encode(key), ETag: new(o.etag()), Size: new(o.length()), LastModified: new(timeOf(o.Mtime)),
			StorageClass: types.ObjectStorageClassStandard, Owner: l.owner,
		})
	}
	if !o.IsDir() || o.Size == 0 {
		return nil
	} else if len(key) > meta.MaxPath {
		return apiError(http.StatusBadRequest, "KeyTooLongError", fmt.Sprintf("Directories below %.100q are nested too deeply. List another prefix.", key))
	}
	return l.walk(key, o.Ino)
}

// walk visits the entries of the directory whose key is base.
func (l *listing) walk(base string, dir meta.Ino) error {
	for next := ""; !l.truncated; {
		if rest, inside := strings.CutPrefix(l.from(), base); inside {
			next = max(next, strings.SplitAfterN(rest, "/", 2)[0])
		} else if l.from() > base {
			return nil
		}
		// Two more: the marker's own directory, and an entry that shows that the page is not the last.
		op := &meta.ListSorted{Dir: dir, From: next, Limit: uint32(min(l.limit-l.count()+2, meta.MaxSortedPage)), Xattr: xattrRecord}
		page, err := direct.Call[*meta.SortedResult](l.ctx, l.Scope, op)
		if isMissing(err) && !l.client.Over() { // removed meanwhile
			return nil
		} else if err != nil {
			return err
		}
		for _, e := range page.Entries {
			name := meta.SortKey(e.Name, e.Attr.Mode)
			next = name + "\x00"
			if l.truncated || !strings.HasPrefix(base+name, l.prefix) {
				return nil
			}
			if !e.Attr.IsRegular() && !e.Attr.IsDir() || strings.HasPrefix(name, direct.TempPrefix) {
				continue
			}
			if err := l.visit(base+name, objectOf(e.Attr, e.Xattr)); err != nil {
				return err
			}
		}
		if page.EOF {
			break
		}
	}
	return nil
}

// encoding returns the request's encoding of keys, and a function that applies it.
func (r *request) encoding() (types.EncodingType, func(string) *string) {
	if r.in.URL.Query().Get("encoding-type") != "url" {
		return "", aws.String
	}
	unescaped := strings.NewReplacer("%2F", "/", "+", "%20")
	return types.EncodingTypeUrl, func(s string) *string { return new(unescaped.Replace(url.QueryEscape(s))) }
}

func optional(s *string) *string { return backend.GetPtrFromString(*s) }

func theOwner() *types.Owner { return &types.Owner{ID: new(owner), DisplayName: new(owner)} }

func (r *request) ListObjects(_ context.Context, in *s3.ListObjectsInput) (s3response.ListObjectsResult, error) {
	encoding, encode := r.encoding()
	l := listing{bucket: r.bucket, prefix: *in.Prefix, delimiter: *in.Delimiter, limit: int(*in.MaxKeys), last: *in.Marker, encode: encode, owner: theOwner()}
	err := l.run()
	out := s3response.ListObjectsResult{
		Name: in.Bucket, Prefix: encode(l.prefix), Delimiter: optional(encode(l.delimiter)), Marker: encode(*in.Marker), MaxKeys: in.MaxKeys,
		EncodingType: encoding, Contents: l.objects, CommonPrefixes: l.prefixes, IsTruncated: &l.truncated,
	}
	if l.truncated {
		out.NextMarker = encode(l.last)
	}
	return out, err
}

func (r *request) ListObjectsV2(_ context.Context, in *s3.ListObjectsV2Input) (out s3response.ListObjectsV2Result, err error) {
	token, err := base64.RawURLEncoding.DecodeString(*in.ContinuationToken)
	if err != nil {
		return out, invalid("The continuation token is not from this endpoint.")
	}
	encoding, encode := r.encoding()
	l := listing{bucket: r.bucket, prefix: *in.Prefix, delimiter: *in.Delimiter, limit: int(*in.MaxKeys), last: cmp.Or(string(token), *in.StartAfter), encode: encode}
	if *in.FetchOwner {
		l.owner = theOwner()
	}
	err = l.run()
	out = s3response.ListObjectsV2Result{
		Name: in.Bucket, Prefix: encode(l.prefix), Delimiter: optional(encode(l.delimiter)), StartAfter: optional(encode(*in.StartAfter)),
		MaxKeys: in.MaxKeys, KeyCount: new(int32(l.count())),
		EncodingType: encoding, Contents: l.objects, CommonPrefixes: l.prefixes, IsTruncated: &l.truncated,
	}
	if r.in.URL.Query().Has("continuation-token") {
		out.ContinuationToken = in.ContinuationToken
	}
	if l.truncated {
		out.NextContinuationToken = new(base64.RawURLEncoding.EncodeToString([]byte(l.last)))
	}
	return out, err
}
