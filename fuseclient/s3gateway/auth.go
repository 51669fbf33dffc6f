package s3gateway

import (
	"fmt"
	"maps"
	"path"
	"strings"

	"github.com/gofiber/fiber/v3"
	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3api/middlewares"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

const (
	// owner is shown for every bucket and object.
	owner         = "agentdrive"
	defaultRegion = "us-east-1"
)

// authenticate sets r.key or r.principal. The signature of a streamed body is checked as it is read.
// The library treats every caller as its root user: authorization is left to openBucket.
func (r *request) authenticate(c fiber.Ctx, streamed bool) (err error) {
	region := defaultRegion
	if token, ok := strings.CutPrefix(c.Get("Authorization"), "Bearer "); ok && r.g.cfg.Accounts != nil {
		if utils.IsStreamingPayload(c.Get("X-Amz-Content-Sha256")) {
			return unsupported("A chunked payload with a bearer token")
		}
		r.identify = func() (err error) {
			r.principal, err = r.g.cfg.Accounts.Bearer(r.ctx, token)
			return err
		}
		err = r.identify()
	} else if r.v2 != nil {
		err = r.checkPresignedV2(c)
	} else {
		region, err = r.checkSignature(c, streamed)
	}
	utils.ContextKeyRegion.Set(c, region)
	utils.ContextKeyIsRoot.Set(c, true)
	utils.ContextKeyAccount.Set(c, auth.Account{Access: owner, Role: auth.RoleAdmin})
	utils.ContextKeyParsedAcl.Set(c, auth.ACL{Owner: owner})
	return err
}

func (r *request) checkPresignedV2(c fiber.Ctx) error {
	if utils.IsStreamingPayload(c.Get("X-Amz-Content-Sha256")) {
		return unsupported("A chunked payload with Signature Version 2")
	}
	r.identify = func() error { _, err := r.lookUpKey(r.v2.access); return err }
	secret, err := r.lookUpKey(r.v2.access)
	if err != nil {
		return err
	}
	return r.v2.verify(r.in, secret)
}

// checkSignature accepts any region, and returns it.
func (r *request) checkSignature(c fiber.Ctx, streamed bool) (region string, err error) {
	var signed utils.AuthData
	presigned := utils.IsPresignedURLAuth(c)
	switch {
	case presigned:
		if scope := strings.Split(c.Query("X-Amz-Credential"), "/"); len(scope) > 2 {
			region = scope[2]
		}
		signed, _, err = utils.ParsePresignedURIParts(c, region)
	case c.Get("Authorization") == "":
		err = denied("The request is not signed. Create a key with `agentdrive drive s3-key`.")
	default:
		signed, err = utils.ParseAuthorization(c.Get("Authorization"))
	}
	if err != nil {
		return "", err
	}
	r.identify = func() error { _, err := r.lookUpKey(signed.Access); return err }
	user := middlewares.RootUserConfig{Access: signed.Access}
	if user.Secret, err = r.lookUpKey(signed.Access); err != nil {
		return "", err
	}
	if presigned {
		return region, middlewares.VerifyPresignedV4Signature(user, nil, region, streamed)(c)
	}
	return signed.Region, middlewares.VerifyV4Signature(user, nil, signed.Region, streamed, true, false)(c)
}

func (r *request) lookUpKey(access string) (secret string, err error) {
	if IsKey(access) {
		r.key, err = parseKey(access)
		return secretOf(r.g.cfg.Key, access), err
	}
	if r.g.cfg.Accounts != nil {
		secret, r.principal, err = r.g.cfg.Accounts.AccessKey(r.ctx, access)
	}
	if err == nil && secret == "" || errs.Is(err, errs.Refused) || errs.Is(err, errs.NotExist) {
		err = s3err.GetInvalidAccessKeyIdErr(access)
	}
	return secret, err
}

// recheck fails if the caller has lost its access to the bucket, as it may during a long upload.
func (r *request) recheck() error {
	if err := r.identify(); err != nil {
		return err
	}
	now, err := r.claimsFor(r.bucket.name)
	if was := r.bucket.claims; err == nil && (now.Drive != was.Drive || now.Path != was.Path || now.Mode > was.Mode) {
		return denied("The permissions changed during the upload.")
	}
	return err
}

// claimsFor returns what the caller may do with a bucket.
func (r *request) claimsFor(name string) (capability.Claims, error) {
	if r.key == nil {
		b, err := r.principal.Bucket(r.ctx, name)
		claims := capability.Claims{Drive: b.Drive.ID, Group: b.Drive.Group, Path: path.Clean("/" + b.Path), Mode: b.Mode}
		if p, ok := r.principal.(interface{ Author() string }); ok {
			claims = withAuthor(claims, p.Author())
			if p, ok := p.(interface{ Actor() string }); ok && p.Actor() != "" {
				claims.Labels[meta.LabelActor] = p.Actor()
			}
		}
		return claims, err
	}
	if name != r.key.bucket {
		return capability.Claims{}, denied(fmt.Sprintf("This key is only for the bucket %q, addressed in path style. "+
			"For another, use `agentdrive drive create` and `agentdrive drive s3-key`.", r.key.bucket))
	}
	return withAuthor(r.key.claims, "s3-key/"+r.key.claims.ID.String()), nil
}

// withAuthor names the author, unless the issuer of the claims has done so or has left no room.
func withAuthor(c capability.Claims, author string) capability.Claims {
	if len(c.Labels) < capability.MaxLabels {
		labels := map[string]string{meta.LabelAuthor: author}
		maps.Copy(labels, c.Labels)
		c.Labels = labels
	}
	return c
}
