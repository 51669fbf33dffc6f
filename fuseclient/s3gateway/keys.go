package s3gateway

import (
	"encoding/base64"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/versity/versitygw/s3err"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

const (
	keyPrefix  = "ADS3"
	keyVersion = 1
	// maxKeyLength leaves room in the header limits of proxies.
	maxKeyLength = 2048
)

// driveKey is what an access key of NewKey encodes: the claims of a token, without a signature.
// Its secret is a MAC of it, so a valid request signature proves that the cluster issued it.
type driveKey struct {
	bucket string
	claims capability.Claims
}

// Wire codes the fields in order.
func (k *driveKey) Wire(c *wire.Coder) {
	c.Fixed(k.claims.ID[:])
	c.String(&k.bucket)
	wire.Uint(c, &k.claims.Drive)
	c.U32(&k.claims.Group)
	c.String(&k.claims.Path)
	k.claims.Mode.WireAs(c, []uint8{meta.ReadOnly: 1, meta.ReadWrite: 2, meta.AppendOnly: 3})
	c.I64(&k.claims.Issued)
	c.I64(&k.claims.Expires)
	meta.WireLabels(c, &k.claims.Labels)
}

// Key is a credential for one bucket. It is revoked like a token, by its ID or labels.
type Key struct {
	ID             meta.TokenID
	Access, Secret string
}

// NewKey returns a key with the rights of a token, which every gateway of the cluster accepts.
func NewKey(cluster *trust.Key, bucket string, claims capability.Claims) (Key, error) {
	token, err := capability.Sign(cluster, claims) // checks and completes them
	if err == nil {
		claims, _, err = capability.Parse(token)
	}
	if err != nil {
		return Key{}, err
	}
	access := keyPrefix + base64.RawURLEncoding.EncodeToString(wire.Marshal(nil, keyVersion, &driveKey{bucket, claims}))
	if cluster.Staged() {
		access += issuerMark(cluster)
	}
	if len(access) > maxKeyLength {
		return Key{}, errs.E("", errs.Invalid, "the path and labels do not fit in an access key", nil).WithHint("keep them under 1,400 bytes")
	}
	return Key{claims.ID, access, secretOf(cluster, access)}, nil
}

// IsKey reports whether an access key has the form of those of NewKey.
func IsKey(access string) bool { return strings.HasPrefix(access, keyPrefix) }

// issuerMark ends the access keys of a rotated cluster, so that both keys work during a rotation.
func issuerMark(cluster *trust.Key) string { return "." + hex.EncodeToString(cluster.Public()[:4]) }

func secretOf(cluster *trust.Key, access string) string {
	held := cluster.Held()
	marked := slices.IndexFunc(held, func(k *trust.Key) bool { return strings.HasSuffix(access, issuerMark(k)) })
	return hex.EncodeToString(held[max(marked, 0)].Code("s3 secret", []byte(access)))
}

func parseKey(access string) (*driveKey, error) {
	k := new(driveKey)
	record, _, _ := strings.Cut(strings.TrimPrefix(access, keyPrefix), ".")
	b, err := base64.RawURLEncoding.DecodeString(record)
	if err != nil || wire.Unmarshal(b, keyVersion, k) != nil {
		return nil, s3err.GetInvalidAccessKeyIdErr(access)
	}
	if k.claims.Expired(time.Now()) {
		return nil, denied("The key has expired. Create another with `agentdrive drive s3-key`.")
	}
	return k, nil
}
