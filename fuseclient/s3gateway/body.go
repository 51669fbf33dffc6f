package s3gateway

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
)

const (
	maxXML = 4 << 20
	// maxPut bounds an object or part that is sent in one request.
	maxPut = 5 << 30
	// decodeStep bounds a read from the library's decoders, which move the rest of the buffer for every chunk.
	decodeStep = 256 << 10
)

// rawBody is the body of a request, before the library decodes it.
type rawBody struct {
	source io.Reader
	conn   *http.ResponseController
	// signedChunks makes the end of the input an error. The library would accept a stream that
	// lacks its final chunk, without checking the signature of the one before.
	signedChunks bool
	// allowance is how much more may be read. The library would buffer a trailer of any length.
	allowance int
}

func (b *rawBody) Read(p []byte) (int, error) {
	if b.allowance < 0 {
		return 0, s3err.GetMaxMessageLengthExceeded(maxXML)
	}
	_ = b.conn.SetReadDeadline(time.Now().Add(stallTimeout)) // not every server supports it
	n, err := b.source.Read(p)
	if err == nil || err == io.EOF {
		_ = b.conn.SetReadDeadline(time.Time{})
	}
	b.allowance -= n
	switch {
	case n > 0 || err == nil:
		return n, nil
	case err == io.EOF && !b.signedChunks:
		return 0, io.EOF
	}
	return 0, s3err.GetAPIError(s3err.ErrIncompleteBody)
}

// signedTail is the length of what follows the checksum in a signed trailer.
const signedTail = int64(len("\r\nx-amz-trailer-signature:\r\n\r\n") + 64)

// withoutNewline drops the line feed that minio-go adds to that checksum, and the library refuses.
type withoutNewline struct{ io.Reader }

func (r withoutNewline) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	return len(bytes.TrimSuffix(p[:n], []byte("\n"))), err
}

// attachBody gives the library a stream for an upload, and otherwise the whole body.
func (r *request) attachBody(c fiber.Ctx, streamed bool) error {
	if streamed {
		r.body.signedChunks = strings.HasPrefix(c.Get("X-Amz-Content-Sha256"), "STREAMING-AWS4")
		if r.body.signedChunks && c.Get("X-Amz-Trailer") != "" && r.in.ContentLength > signedTail {
			in := r.in.Body
			r.body.source = io.MultiReader(io.LimitReader(in, r.in.ContentLength-signedTail-1), withoutNewline{io.LimitReader(in, 1)}, in)
		}
		utils.ContextKeyBodyReader.Set(c, r.body)
		return nil
	}
	r.body.allowance = maxXML
	text, err := io.ReadAll(r.body)
	c.Request().SetBodyRaw(text)
	return err
}

// verifyBody compares a body that is not streamed with its signed SHA-256. The signature check leaves that to a reader.
func verifyBody(c fiber.Ctx) (err error) {
	if checked, ok := utils.ContextKeyBodyReader.Get(c).(io.Reader); ok {
		_, err = io.Copy(io.Discard, checked)
	}
	return err
}

// payload is the decoded body of an upload. It has been verified only once Read returns io.EOF.
type payload struct {
	raw     *rawBody
	decoded io.Reader
	left    int64
	exact   bool // or else left is only a limit
}

func (p *payload) Read(dst []byte) (int, error) {
	p.raw.allowance = 2 * decodeStep
	n, err := p.decoded.Read(dst[:min(len(dst), decodeStep)])
	if p.left -= int64(n); p.left < 0 && !p.exact {
		return 0, s3err.GetEntityTooLargeErr(maxPut-p.left, maxPut)
	} else if p.left < 0 || err == io.EOF && p.left > 0 && p.exact {
		return 0, s3err.GetAPIError(s3err.ErrContentLengthMismatch)
	}
	return n, err
}
