package s3gateway

import (
	"net/http"
	"strings"

	"github.com/versity/versitygw/s3err"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func conflict(text string) error {
	return apiError(http.StatusConflict, "ConditionalRequestConflict", text)
}

// match is a file that has passed If-Match.
type match struct {
	dir  meta.Ino
	name string
	file meta.Attr
}

// matching evaluates If-Match for a write.
func (b *bucket) matching(key, etag string) (m match, _ error) {
	o, chain, err := b.locate(key)
	if err != nil {
		return m, err
	}
	if !chain[len(chain)-1].IsRegular() {
		return m, unsupported("If-Match on a write to a directory or symbolic link")
	}
	if etag != "*" {
		if o, err = b.withMD5(o); err != nil {
			return m, err
		} else if strings.Trim(etag, `"`) != o.Digest.ETag {
			return m, s3err.GetPreconditionFailedErr(s3err.ConditionIfMatch)
		}
	}
	return match{chain[len(chain)-2].Ino, key[strings.LastIndex(key, "/")+1:], o.Attr}, nil
}

// ifMatch executes an operation that takes the name from a file, provided that it has an ETag. The
// servers check that the file is still the one that matched. If not, its successor may match too.
func (b *bucket) ifMatch(key, etag string, op func(match) meta.Op) error {
	for range commitAttempts {
		m, err := b.matching(key, etag)
		if err != nil {
			return err
		}
		err = b.whileLocked(m.file.Ino, func() error { return b.Do(b.ctx, op(m)) })
		if !errs.Is(err, errs.Exist) && !isMissing(err) {
			return err
		}
	}
	return conflict("The object keeps changing. Try again.")
}

// whileLocked runs change under direct.Scope.LockShared.
func (b *bucket) whileLocked(ino meta.Ino, change func() error) error {
	unlock, err := b.LockShared(b.ctx, ino)
	defer func() {
		if err := unlock(); err != nil {
			b.g.cfg.Log.Warn("cannot unlock a file; the lock ends with the session", "bucket", b.name, "inode", uint64(ino), "err", err)
		}
	}()
	if errs.Is(err, errs.WouldBlock) {
		return conflict("A program on a mount has locked the file. Try again.")
	} else if err != nil {
		return err
	}
	return change()
}
