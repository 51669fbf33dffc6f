package s3gateway

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/gofiber/fiber/v3"
	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3api/controllers"
	"github.com/versity/versitygw/s3api/middlewares"
)

type controller = controllers.S3ApiController

// operation is one of the library's controllers, and the requests that select it.
type operation struct {
	route       string
	subresource string // a query parameter that must be present
	parameters  string // the others that it accepts
	run         func(controller, fiber.Ctx) (*controllers.Response, error)
}

const (
	listParameters = "prefix delimiter encoding-type "
	getParameters  = "partNumber response-cache-control response-content-disposition response-content-encoding " +
		"response-content-language response-content-type response-expires"
)

// operations are matched in order. COPY is a PUT with a source.
var operations = []operation{
	{"GET service", "", "prefix continuation-token max-buckets", controller.ListBuckets},
	{"HEAD bucket", "", "", controller.HeadBucket},
	{"PUT bucket", "cors", "", controller.PutBucketCors},
	{"GET bucket", "cors", "", controller.GetBucketCors},
	{"DELETE bucket", "cors", "", controller.DeleteBucketCors},
	{"PUT bucket", "", "", controller.HeadBucket}, // as in us-east-1, creating one's own bucket again succeeds
	{"GET bucket", "location", "", controller.GetBucketLocation},
	{"GET bucket", "versioning", "", controller.GetBucketVersioning},
	{"GET bucket", "uploads", listParameters + "key-marker upload-id-marker max-uploads", controller.ListMultipartUploads},
	{"GET bucket", "list-type", listParameters + "max-keys continuation-token start-after fetch-owner", controller.ListObjectsV2},
	{"GET bucket", "", listParameters + "max-keys marker", listObjects},
	{"POST bucket", "delete", "", deleteObjects},
	{"HEAD object", "", getParameters, controller.HeadObject},
	{"GET object", "uploadId", "max-parts part-number-marker", controller.ListParts},
	{"GET object", "tagging", "", controller.GetObjectTagging},
	{"GET object", "", getParameters, controller.GetObject},
	{"PUT object", "uploadId", "partNumber", controller.UploadPart},
	{"PUT object", "", "", controller.PutObject},
	{"COPY object", "uploadId", "partNumber", controller.UploadPartCopy},
	{"COPY object", "", "", controller.CopyObject},
	{"POST object", "uploads", "", controller.CreateMultipartUpload},
	{"POST object", "uploadId", "", controller.CompleteMultipartUpload},
	{"DELETE object", "uploadId", "", controller.AbortMultipartUpload},
	{"DELETE object", "", "", controller.DeleteObject},
}

func (op operation) name() string { return strings.TrimSpace(op.route + " " + op.subresource) }

// conditionalWrites are the operations that evaluate If-Match.
var conditionalWrites = []string{"PUT object", "COPY object", "POST object uploadId", "DELETE object"}

// refusedHeaders maps the prefixes of headers that ask for missing features to their harmless values.
var refusedHeaders = map[string][]string{
	"x-amz-acl":                {"private", "bucket-owner-full-control", "bucket-owner-read"},
	"x-amz-bucket-object-lock": {"false"},
	"x-amz-copy-source-server-side-encryption": nil,
	"x-amz-expected-bucket-owner":              {owner},
	"x-amz-grant-":                             nil,
	"x-amz-if-match-":                          nil,
	"x-amz-object-lock-":                       nil,
	"x-amz-object-ownership":                   {"BucketOwnerEnforced"},
	"x-amz-server-side-encryption":             nil,
	"x-amz-source-expected-bucket-owner":       {owner},
	"x-amz-storage-class":                      {"STANDARD"},
	"x-amz-tagging":                            {"COPY", "REPLACE"}, // of x-amz-tagging-directive
	"x-amz-website-":                           nil,
	"x-amz-write-offset-bytes":                 nil,
}

func routeOf(c fiber.Ctx) string {
	switch {
	case c.Path() == "/":
		return c.Method() + " service"
	case c.Params("key") == "":
		return c.Method() + " bucket"
	case c.Method() == http.MethodPut && c.Get("X-Amz-Copy-Source") != "":
		return "COPY object"
	}
	return c.Method() + " object"
}

func (r *request) execute(c fiber.Ctx) (*controllers.Response, error) {
	if err := middlewares.DecodeURL(c); err != nil {
		return nil, err
	}
	route := routeOf(c)
	streamed := route == "PUT object"
	if err := r.attachBody(c, streamed); err != nil {
		return nil, err
	}
	if c.Method() == http.MethodOptions {
		return r.preflight(c)
	}
	if err := r.authenticate(c, streamed); err != nil {
		return nil, err
	}
	if !streamed {
		if err := verifyBody(c); err != nil {
			return nil, err
		}
	}
	if c.Get("Origin") != "" && route != "GET service" {
		if _, err := r.allowOrigin(c, c.Method(), nil); err != nil && !isMissing(err) {
			return nil, err
		}
	}
	op, err := selectOperation(c, route)
	if err != nil {
		return nil, err
	}
	if err := checkHeaders(c, op); err != nil {
		return nil, err
	}
	if streamed || op.subresource == "delete" {
		if err := middlewares.VerifyChecksums(streamed, !streamed, false)(c); err != nil {
			return nil, err
		}
	}
	if route != "GET service" {
		if r.bucket, err = r.openBucket(c.Params("bucket"), !isRead(c) && op.name() != "PUT bucket"); err != nil {
			return nil, err
		}
	}
	c.Request().URI().QueryArgs().Del("encoding-type") // request.encoding applies it, with %20 for the library's ambiguous +
	return op.run(controllers.New(r, nil, nil, nil, nil, false, true, "", maxParts, auth.ListBucketsScopeOwned), c)
}

func isRead(c fiber.Ctx) bool { return c.Method() == http.MethodGet || c.Method() == http.MethodHead }

// selectOperation refuses unknown parameters, which may name another operation.
func selectOperation(c fiber.Ctx, route string) (operation, error) {
	query := c.Request().URI().QueryArgs()
	i := slices.IndexFunc(operations, func(op operation) bool {
		return op.route == route && (op.subresource == "" || query.Has(op.subresource))
	})
	if i < 0 {
		return operation{}, unsupported("This operation")
	}
	op := operations[i]
	for name, value := range c.Queries() {
		switch lower := strings.ToLower(name); {
		case name == op.subresource, name == "x-id", name == "versionId" && isCurrent(value):
		case strings.HasPrefix(lower, "x-amz-") && !strings.HasPrefix(lower, "x-amz-copy-source"):
			if err := checkHeader(lower, value); err != nil {
				return op, err
			}
		case !slices.Contains(strings.Fields(op.parameters), name):
			return op, unsupported(fmt.Sprintf("The parameter %.60q", name))
		}
	}
	return op, nil
}

// isCurrent reports whether a version id means the only version that an object has.
func isCurrent(version string) bool { return version == "" || version == "null" }

func checkHeaders(c fiber.Ctx, op operation) error {
	if !isRead(c) && c.Get("If-None-Match", "*") != "*" {
		return unsupported("If-None-Match on a write, other than *,")
	}
	if !isRead(c) && c.Get("If-Match") != "" && !slices.Contains(conditionalWrites, op.name()) {
		return unsupported("If-Match on this operation")
	}
	for name, value := range c.Request().Header.All() {
		if err := checkHeader(strings.ToLower(string(name)), string(value)); err != nil {
			return err
		}
	}
	return nil
}

func checkHeader(name, value string) error {
	for prefix, harmless := range refusedHeaders {
		if strings.HasPrefix(name, prefix) && value != "" && !slices.Contains(harmless, value) {
			return unsupported("The header " + name)
		}
	}
	return nil
}
