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
	"github.com/gofiber/fiber/v3"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3api/controllers"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

// maxPageKeys bounds the bytes of the keys in a page. Escaped, they must fit the library's limit of 4 MiB.
const maxPageKeys = 640 << 10

const (
	// maxPageHashed ends a page early, so that reading files for their ETags does not outlast the client's timeout.
	maxPageHashed  = 4 * maxHashed
	parallelHashes = 8
	// probePage is the page size in a directory of which only the first object matters.
	probePage = 8
)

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

	unhashed map[int]string // the keys of the objects that must be read for their ETag, by index
	toHash   int64          // their bytes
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
	if l.truncated = l.count() == l.limit || l.bytes > maxPageKeys || l.toHash >= maxPageHashed; !l.truncated {
		l.last, l.bytes = key, l.bytes+len(key)
	}
	return !l.truncated
}

func (l *listing) run() error {
	l.unhashed = map[int]string{}
	if err := l.collect(); err != nil {
		return err
	}
	var group errgroup.Group
	group.SetLimit(parallelHashes)
	for i, key := range l.unhashed {
		group.Go(func() error {
			o, err := l.find(key)
			if err == nil {
				l.objects[i] = l.entry(key, o)
			}
			return unlessGone(err)
		})
	}
	return group.Wait()
}

// unlessGone ignores that a listed name is not, or no longer, an object.
func unlessGone(err error) error {
	if err == errNoSuchKey {
		return nil
	}
	return err
}

func (l *listing) entry(key string, o object) s3response.Object {
	return s3response.Object{
		Key: l.encode(key), ETag: new(o.etag()), Size: new(o.length()), LastModified: new(o.modified()),
		StorageClass: types.ObjectStorageClassStandard, Owner: l.owner,
	}
}

// covered reports whether a key is below a common prefix that has been listed.
func (l *listing) covered(key string) bool {
	common := commonPrefix(key, l.prefix, l.delimiter)
	return common != "" && common <= l.last
}

func (l *listing) collect() error {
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

// visit adds a file, or a directory and what is below it. Only an object makes a common prefix.
func (l *listing) visit(key string, o object) (err error) {
	if l.covered(key) {
		return nil
	}
	if pathfs.IsLink(o.Attr) && key >= l.from() {
		if o, _, err = l.locate(key); err != nil {
			return unlessGone(err)
		}
	}
	switch common := commonPrefix(key, l.prefix, l.delimiter); {
	case !o.isObject():
	case common != "":
		if l.admit(common) {
			l.prefixes = append(l.prefixes, types.CommonPrefix{Prefix: l.encode(common)})
		}
		return nil
	case key >= l.from() && l.admit(key):
		if !l.knownMD5(&o) {
			l.unhashed[len(l.objects)], l.toHash = key, l.toHash+o.length()
		}
		l.objects = append(l.objects, l.entry(key, o))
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
	for next := ""; !l.truncated && !l.covered(base); {
		if rest, inside := strings.CutPrefix(l.from(), base); inside {
			next = max(next, strings.SplitAfterN(rest, "/", 2)[0])
		} else if l.from() > base {
			return nil
		}
		// Two more: the marker's own directory, and an entry that shows that the page is not the last.
		op := &meta.ListSorted{Dir: dir, From: next, Limit: uint32(min(l.limit-l.count()+2, meta.MaxSortedPage)), Xattr: xattrRecord}
		if commonPrefix(base, l.prefix, l.delimiter) != "" {
			op.Limit = probePage
		}
		page, err := pathfs.Call[*meta.SortedResult](l.ctx, l.Scope, op)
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
			if strings.HasPrefix(name, pathfs.TempPrefix) {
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

// listObjects gives every truncated page a NextMarker. The library removes it from listings without a delimiter.
func listObjects(library controller, c fiber.Ctx) (*controllers.Response, error) {
	res, err := library.ListObjects(c)
	if page, ok := res.Data.(s3response.ListObjectsResult); ok && err == nil && *page.IsTruncated && page.NextMarker == nil {
		page.NextMarker = page.Contents[len(page.Contents)-1].Key
		res.Data = page
	}
	return res, err
}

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
