package push

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"

	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
)

const (
	// wrongETag is not the ETag of the probe.
	wrongETag = "00000000000000000000000000000000"

	unconditionalHint = "if nobody else writes these objects during the push, add --risk-lost-updates"
)

// requests says which kinds of request a push needs besides PUT. A store can check the conditions of one kind and ignore those of another.
type requests struct{ multipart, deletions bool }

// probe is an empty object on which requests with false conditions must fail.
type probe struct {
	*writer
	key       string
	headers   http.Header
	versioned bool // the bucket keeps versions
}

// checkStore puts the probe beside one of the writes, with that write's encryption, so a policy that allows the push allows the
// probe. The probe's name depends only on the fork, so the repetition of a killed push removes what that push has left.
func (p *pusher) checkStore(ctx context.Context, writes []*entry, needs requests) error {
	if p.Unconditional {
		return nil
	}
	e := slices.MinFunc(writes, func(a, b *entry) int { return strings.Count(a.key, "/") - strings.Count(b.key, "/") })
	headers := e.headers
	if e.action == Delete {
		headers = p.chooseEncryption(writes[0].headers, e.object.headers)
	}
	dir, _ := path.Split(e.key)
	return p.bucket.checkConditions(ctx, dir+bucket.ProbeName+ownerOf(p.forkID, ""), encryptionOf(headers), needs)
}

// checkConditions fails if the store ignores a condition, because a push could then overwrite the changes of others.
func (w *writer) checkConditions(ctx context.Context, key string, headers http.Header, needs requests) error {
	p := &probe{writer: w, key: key, headers: headers}
	if err := p.put(ctx, minio.PutObjectOptions{}); err != nil {
		return errs.E("", errs.Other, fmt.Sprintf("cannot write the empty object %q, which tests the store's conditions", key), err)
	}
	defer p.remove(ctx)
	writes := []func(context.Context, *object) error{func(ctx context.Context, old *object) error { return p.put(ctx, conditionOn(old)) }}
	if needs.multipart {
		writes = append(writes, p.putInParts)
	}
	for _, write := range writes {
		for _, old := range []*object{nil, {etag: wrongETag}} {
			if err := write(ctx, old); err == nil {
				return errs.E("", errs.Unsupported, "the store of bucket "+w.bucket+" ignores the conditions of uploads, so a push could overwrite the changes of others", nil).
					WithHint(unconditionalHint)
			} else if !errors.Is(err, errConditionFailed) {
				return err
			}
		}
	}
	if needs.deletions {
		return p.checkDeletion(ctx)
	}
	return nil
}

// checkDeletion accepts a store that ignores the condition only if the bucket keeps versions, because a deletion then destroys nothing.
func (p *probe) checkDeletion(ctx context.Context) error {
	switch err := p.delete(ctx, p.key, wrongETag); {
	case errors.Is(err, errConditionFailed):
		return nil
	case err != nil:
		return err
	case !p.versioned:
		return errs.E("", errs.Unsupported, "the store of bucket "+p.bucket+" ignores the conditions of deletions, so --delete could destroy the changes of others", nil).
			WithHint("turn on the bucket's versioning, or push without --delete; or, " + unconditionalHint)
	}
	p.ignoresDeleteConditions = true
	p.warnings = append(p.warnings, "the store ignores the conditions of deletions; an object that was written during its deletion remains only as an old version")
	return nil
}

func (p *probe) put(ctx context.Context, condition minio.PutObjectOptions) error {
	condition.ServerSideEncryption = rawHeaders(p.headers)
	info, err := p.client.PutObject(ctx, p.bucket, p.key, strings.NewReader(""), 0, emptyMD5, "", condition)
	p.versioned = p.versioned || info.VersionID != "" && info.VersionID != "null"
	return p.explain(err)
}

// emptyMD5 is the Content-MD5 of the probe. Buckets with Object Lock require that header.
const emptyMD5 = "1B2M2Y8AsgTpgAmY7PhCfg=="

func (p *probe) putInParts(ctx context.Context, old *object) error {
	_, err := p.multipart(ctx, p.key, p.headers, old, func(id string) ([]minio.CompletePart, error) {
		part, err := p.client.PutObjectPart(ctx, p.bucket, p.key, id, 1, strings.NewReader(""), 0, minio.PutObjectPartOptions{Md5Base64: emptyMD5})
		return []minio.CompletePart{{PartNumber: 1, ETag: part.ETag}}, p.explain(err)
	})
	return err
}

// remove deletes the probe, and then, as far as the credentials allow, its versions and delete markers.
func (p *probe) remove(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
	defer cancel()
	if err := p.client.RemoveObject(ctx, p.bucket, p.key, minio.RemoveObjectOptions{}); err != nil {
		p.warnings = append(p.warnings, fmt.Sprintf("cannot delete the empty object %s, on which the push has tried the store's conditions: %v", p.key, err))
		return
	}
	if !p.versioned {
		return
	}
	var oldestFirst []string // so that the probe does not reappear
	for v := range p.client.ListObjectsIter(ctx, p.bucket, minio.ListObjectsOptions{Prefix: p.key, WithVersions: true}) {
		if v.Err == nil && v.Key == p.key {
			oldestFirst = append([]string{v.VersionID}, oldestFirst...)
		}
	}
	for _, id := range oldestFirst {
		if p.client.RemoveObject(ctx, p.bucket, p.key, minio.RemoveObjectOptions{VersionID: id}) != nil {
			return // what remains is empty and hidden
		}
	}
}
