package s3gateway

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/gofiber/fiber/v3"
	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3api/controllers"
	"github.com/versity/versitygw/s3err"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

const (
	// xattrCORS, on the root of a drive, holds the rules for all of its credentials as XML.
	xattrCORS = "trusted.agentdrive.s3.cors"
	// maxPreflights bounds the sessions that unsigned requests can occupy.
	maxPreflights = 8
)

func (r *request) PutBucketCors(_ context.Context, _ string, rules []byte) error {
	if err := r.bucket.checkWholeDrive(); err != nil {
		return err
	}
	return r.bucket.Do(r.ctx, &meta.SetXattr{Ino: meta.RootIno, Name: xattrCORS, Value: rules})
}

func (r *request) DeleteBucketCors(context.Context, string) error {
	if err := r.bucket.checkWholeDrive(); err != nil {
		return err
	}
	return r.bucket.RemoveXattr(r.ctx, meta.RootIno, xattrCORS)
}

func (b *bucket) checkWholeDrive() error {
	if b.claims.Path != "/" || b.claims.Mode != meta.ReadWrite {
		return denied("CORS rules apply to the whole drive. Change them with credentials that can write all of it.")
	}
	return nil
}

func (r *request) GetBucketCors(context.Context, string) ([]byte, error) {
	rules, err := r.g.corsRules(r.ctx, r.bucket.claims)
	if err == nil && rules == nil {
		err = s3err.GetAPIError(s3err.ErrNoSuchCORSConfiguration)
	}
	return rules, err
}

// corsRules returns nil for a drive without any.
func (g *Gateway) corsRules(ctx context.Context, claims capability.Claims) (rules []byte, err error) {
	read := func(b *bucket) (err error) {
		rules, err = b.Xattr(b.ctx, meta.Attr{Ino: meta.RootIno, Xattrs: true}, xattrCORS)
		return err
	}
	if err = g.inDrive(ctx, claims, read); errs.Is(err, errs.Stale) {
		err = g.inDrive(ctx, claims, read)
	}
	return rules, err
}

// allowOrigin adds the headers that let a page use the response, if a rule of the drive allows that.
func (r *request) allowOrigin(c fiber.Ctx, method string, headers []auth.CORSHeader) (allowed bool, _ error) {
	claims, err := r.claimsFor(c.Params("bucket"))
	if err != nil {
		return false, nil // the request itself reports it
	}
	text, err := r.g.corsRules(r.ctx, claims)
	if err != nil || text == nil {
		return false, err
	}
	rules, err := auth.ParseCORSOutput(text)
	if err != nil {
		return false, nil // a mount can write anything there
	}
	rule, err := rules.IsAllowed(c.Get("Origin"), auth.CORSHTTPMethod(method), headers, s3err.ResourceTypeObject)
	if err != nil {
		return false, nil
	}
	for name, value := range map[string]string{
		"Allow-Origin": rule.Origin, "Allow-Methods": rule.Methods, "Allow-Headers": rule.AllowHeaders, "Expose-Headers": rule.ExposedHeaders,
	} {
		if value != "" {
			c.Set("Access-Control-"+name, value)
		}
	}
	if rule.MaxAge != nil {
		c.Set("Access-Control-Max-Age", fmt.Sprint(*rule.MaxAge))
	}
	return true, nil
}

// preflight answers a browser that is about to use a presigned URL. The URL's key says which drive is
// meant. Its signature is for another request, so the answer tells nothing but whether a rule matches.
func (r *request) preflight(c fiber.Ctx) (*controllers.Response, error) {
	headers, err := auth.ParseCORSHeaders(c.Get("Access-Control-Request-Headers"))
	if err != nil {
		return nil, err
	}
	if err := r.g.preflights.Acquire(r.ctx, 1); err != nil {
		return nil, err
	}
	defer r.g.preflights.Release(1)
	access, _, _ := strings.Cut(c.Query("X-Amz-Credential"), "/")
	if r.v2 != nil {
		access = r.v2.access
	}
	if _, err := r.lookUpKey(access); err == nil && c.Get("Origin") != "" {
		if allowed, _ := r.allowOrigin(c, c.Get("Access-Control-Request-Method"), headers); allowed { // an error would tell more
			return &controllers.Response{MetaOpts: &controllers.MetaOptions{}}, nil
		}
	}
	return nil, apiError(http.StatusForbidden, "AccessForbidden",
		"A browser needs a presigned URL, and a CORS rule of the bucket for its origin, method and headers. Set the rules with PutBucketCors.")
}
