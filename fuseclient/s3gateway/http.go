package s3gateway

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3api/controllers"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
)

const (
	// stallTimeout ends a transfer whose client makes no progress.
	stallTimeout = time.Minute
	maxHeader    = 32 << 10
)

// request is one S3 request, and the library's back end for it. The methods that the library
// calls ignore their context, which does not end when the client disconnects.
type request struct {
	backend.BackendUnsupported
	g    *Gateway
	ctx  context.Context
	in   *http.Request
	out  http.ResponseWriter
	body *rawBody

	v2        *presignedV2 // nil for any other kind of signature
	key       *driveKey
	principal Principal    // if there is no key
	identify  func() error // looks up the credentials again
	bucket    *bucket
	download  func(io.Writer) error // writes the body of the response; may be nil
	cleanup   []func()
}

type requestKey struct{}

func newLibrary() fasthttp.RequestHandler {
	utils.SetBucketNameValidationStrict(false) // a drive can have a shorter name than a bucket of AWS
	app := fiber.New(fiber.Config{Immutable: true})
	app.Use(func(c fiber.Ctx) error {
		r := c.Locals(requestKey{}).(*request)
		return controllers.ProcessController(&exactPath{Ctx: c}, func(c fiber.Ctx) (*controllers.Response, error) {
			res, err := r.execute(c)
			return cmp.Or(res, &controllers.Response{}), r.s3Error(err)
		}, "", &controllers.Services{})
	})
	return app.Handler()
}

// ServeHTTP translates between net/http and the library's fasthttp, without buffering objects.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, in *http.Request) {
	g.requests.Inc()
	w.Header().Set("Content-Security-Policy", "sandbox")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Vary", "Origin")
	if in.ContentLength == 0 && in.Header.Get("Expect") != "" {
		// net/http sends no "100 Continue" for an empty body. boto3 then applies the status of this response to
		// the next put on the connection, and waits for that put until its timeout.
		w.Header().Set("Connection", "close")
	}
	v2, in := cutPresignedV2(in)
	r := &request{g: g, ctx: in.Context(), v2: v2, in: in, out: w, body: &rawBody{source: in.Body, conn: http.NewResponseController(w)}}
	defer func() {
		for _, f := range slices.Backward(r.cleanup) {
			f()
		}
	}()
	var call fasthttp.RequestCtx
	call.Init(new(fasthttp.Request), nil, nil)
	if err := copyHeader(&call.Request.Header, in); err != nil {
		call.Error(string(err.XMLBody("", "")), err.StatusCode())
	} else {
		call.SetUserValue(requestKey{}, r)
		g.library(&call)
	}
	r.respond(&call.Response)
}

// copyHeader has fasthttp parse the header, because the library reads metadata from the raw text.
func copyHeader(to *fasthttp.RequestHeader, in *http.Request) s3err.S3Error {
	var text bytes.Buffer
	target := in.RequestURI // exactly as it was signed
	if !strings.HasPrefix(target, "/") {
		target = in.URL.RequestURI()
	}
	fmt.Fprintf(&text, "%s %s HTTP/1.1\r\nHost: %s\r\n", in.Method, target, in.Host)
	if in.ContentLength < 0 {
		text.WriteString("Transfer-Encoding: chunked\r\n")
	}
	err := in.Header.Write(&text)
	text.WriteString("\r\n")
	if text.Len() > maxHeader {
		return s3err.GetRequestHeaderSectionTooLargeErr(maxHeader)
	}
	if err != nil || to.Read(bufio.NewReaderSize(&text, text.Len())) != nil {
		return s3err.GetAPIError(s3err.ErrCannotParseHTTPRequest)
	}
	if in.ContentLength < 0 { // the library requires a length; receive ignores this one
		to.Set("Content-Length", "0")
	}
	return nil
}

func (r *request) respond(res *fasthttp.Response) {
	res.Header.SetNoDefaultContentType(true)
	for name, value := range res.Header.All() {
		r.out.Header().Del(string(name))                       // the library sets request ids twice, in different case
		r.out.Header()[string(name)] = []string{string(value)} // boto3 needs metadata in lower case
	}
	if r.download == nil && r.in.Method != http.MethodHead {
		r.out.Header().Set("Content-Length", strconv.Itoa(len(res.Body())))
	}
	r.out.WriteHeader(res.StatusCode())
	w := timedWriter{r.out}
	if r.download == nil {
		_, _ = w.Write(res.Body()) // fails only if the client has left, or the status allows no body
	} else if err := r.download(w); err != nil && err != errChanged {
		r.logFailure(err) // the client sees a body that is shorter than Content-Length
	}
}

// timedWriter applies stallTimeout, if the server supports deadlines.
type timedWriter struct{ out http.ResponseWriter }

func (w timedWriter) Write(p []byte) (int, error) {
	conn := http.NewResponseController(w.out)
	_ = conn.SetWriteDeadline(time.Now().Add(stallTimeout))
	defer conn.SetWriteDeadline(time.Time{})
	return w.out.Write(p)
}
