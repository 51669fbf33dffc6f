package s3gateway

import (
	"net/http"
	"path"
	"strings"

	"github.com/versity/versitygw/s3err"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
)

// matching evaluates If-Match for a write.
func (b *bucket) matching(key, etag string) (m pathfs.Match, _ error) {
	o, chain, err := b.locate(key)
	if err != nil {
		return m, err
	}
	if named := chain.Last(); !named.IsRegular() {
		return m, unsupported("If-Match on a write to a directory or symbolic link")
	}
	if etag != "*" {
		if o, err = b.withMD5(o); err != nil {
			return m, err
		} else if strings.Trim(etag, `"`) != o.Digest.ETag {
			return m, s3err.GetPreconditionFailedErr(s3err.ConditionIfMatch)
		}
	}
	return pathfs.Match{Place: pathfs.Place{Dir: chain[len(chain)-2], Name: path.Base(key), Path: b.name + "/" + key}, File: o.Attr}, nil
}

// ifMatch calls change with the file that has an ETag. If another file has the key by the time of
// the change, that file may have the ETag too, so change also gets a function that checks again.
func (b *bucket) ifMatch(key, etag string, change func(pathfs.Match, pathfs.Rematch) error) error {
	matching := func() (pathfs.Match, error) { return b.matching(key, etag) }
	m, err := matching()
	if err == nil {
		err = change(m, matching)
	}
	if err == pathfs.ErrChanged {
		return conflict("The object keeps changing. Try again.")
	} else if errs.Is(err, errs.WouldBlock) {
		return conflict("A program on a mount has locked the file. Try again.")
	}
	return err
}

func conflict(text string) error {
	return apiError(http.StatusConflict, "ConditionalRequestConflict", text)
}
