package s3gateway

import (
	"strings"

	"github.com/gofiber/fiber/v3"
)

// exactPath gives the library a request's path as the client meant it. Fiber's router would resolve dot segments
// and escapes once more, so that a put of the key "d/./k" would replace "d/k", and a put of "%41" would replace "A".
type exactPath struct {
	fiber.Ctx
	path string
}

// Path returns the decoded path, which middlewares.DecodeURL sets.
func (c *exactPath) Path(decoded ...string) string {
	if len(decoded) > 0 {
		c.path = decoded[0]
		c.Request().URI().SetPath(c.path) // for the signature
	}
	return c.path
}

// Params returns the bucket for the name "bucket", and the object's key for any other name.
func (c *exactPath) Params(name string, _ ...string) string {
	bucket, key, _ := strings.Cut(strings.TrimPrefix(c.path, "/"), "/")
	if name == "bucket" {
		return bucket
	}
	return key
}
