package s3gateway

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha1"
	"encoding/base64"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/versity/versitygw/s3err"
	"golang.org/x/net/http/httpguts"
)

// presignedV2 is the signature of a URL in Signature Version 2. boto3 still presigns that way by default
// in us-east-1 and other old regions, and the library knows only version 4.
type presignedV2 struct{ access, expires, signature string }

// signedParametersV2 are the query parameters that the signature covers. They must include each
// parameter that selects an operation on an object, or the holder of a URL could add that parameter.
var signedParametersV2 = strings.Fields("cors delete location partNumber response-cache-control response-content-disposition " +
	"response-content-encoding response-content-language response-content-type response-expires tagging uploadId uploads versionId versioning")

// cutPresignedV2 returns nil for any other kind of request. Otherwise it returns the signature, and a request
// without that signature. Signers also put the signed headers into the query; the new request has them as headers.
func cutPresignedV2(in *http.Request) (*presignedV2, *http.Request) {
	query := in.URL.Query()
	if !query.Has("AWSAccessKeyId") {
		return nil, in
	}
	signed := &presignedV2{query.Get("AWSAccessKeyId"), query.Get("Expires"), query.Get("Signature")}
	plain := in.Clone(in.Context())
	for name, values := range query {
		switch lower := strings.ToLower(name); {
		case name == "AWSAccessKeyId" || name == "Expires" || name == "Signature":
			delete(query, name)
		case lower != "content-type" && lower != "content-md5" && !strings.HasPrefix(lower, "x-amz-"):
		case !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(values[0]):
			signed.signature = "" // a line break could make one header stand for two in the signed text
		default:
			plain.Header.Set(name, cmp.Or(in.Header.Get(name), values[0]))
			delete(query, name)
		}
	}
	plain.URL.RawQuery = strings.ReplaceAll(query.Encode(), "+", "%20")
	plain.RequestURI = plain.URL.RequestURI()
	return signed, plain
}

// verify checks the request that cutPresignedV2 has returned.
func (p *presignedV2) verify(in *http.Request, secret string) error {
	expires, err := strconv.ParseInt(p.expires, 10, 64)
	if err != nil || time.Now().Unix() > expires {
		return denied("Request has expired")
	}
	paths := []string{in.URL.EscapedPath()}
	if strings.Count(paths[0], "/") == 1 { // signers differ in whether a bucket ends in a slash
		paths = append(paths, paths[0]+"/")
	}
	for _, path := range paths {
		mac := hmac.New(sha1.New, []byte(secret))
		mac.Write([]byte(p.signedHeaders(in) + path + signedQueryV2(in.URL.Query())))
		if hmac.Equal([]byte(base64.StdEncoding.EncodeToString(mac.Sum(nil))), []byte(p.signature)) {
			return nil
		}
	}
	return apiError(http.StatusForbidden, s3err.GetAPIError(s3err.ErrSignatureDoesNotMatch).Code,
		"The URL was signed for another request, or with another secret. Send a Content-Type only if the URL was signed with it.")
}

// signedHeaders returns the lines that precede the path in the signed text.
func (p *presignedV2) signedHeaders(in *http.Request) string {
	amz := map[string]string{}
	for name, values := range in.Header {
		if name = strings.ToLower(name); strings.HasPrefix(name, "x-amz-") {
			amz[name] = strings.Join(values, ",")
		}
	}
	lines := []string{in.Method, strings.Join(in.Header.Values("Content-MD5"), ","), strings.Join(in.Header.Values("Content-Type"), ","), p.expires}
	for _, name := range slices.Sorted(maps.Keys(amz)) {
		lines = append(lines, name+":"+amz[name])
	}
	return strings.Join(lines, "\n") + "\n"
}

func signedQueryV2(query url.Values) (text string) {
	separator := "?"
	for _, name := range signedParametersV2 {
		for _, value := range query[name] {
			text, separator = text+separator+name, "&"
			if value != "" {
				text += "=" + value
			}
		}
	}
	return text
}
