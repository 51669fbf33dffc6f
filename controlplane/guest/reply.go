package guest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/strictjson"
)

// maxBody bounds a JSON body, in bytes: it is held in memory.
const maxBody = 64 << 20

// done is the answer of calls that have nothing to tell but success.
type done struct {
	Message string `json:"message"`
	Path    string `json:"path,omitempty"`
}

// reply sends v as JSON.
func (c *call) reply(v any) error {
	c.w.Header().Set("Content-Type", "application/json")
	// An error is the client's connection: there is nobody to tell.
	_ = json.NewEncoder(c.w).Encode(v)
	return nil
}

// body reads the JSON body into v. An empty one leaves v as it is.
func (c *call) body(v any) error {
	data, err := io.ReadAll(http.MaxBytesReader(c.w, c.r.Body, maxBody))
	if err == nil && len(bytes.TrimSpace(data)) > 0 {
		err = strictjson.Unmarshal(data, v)
	}
	var tooBig *http.MaxBytesError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &tooBig):
		return errs.E("guest", errs.TooBig, fmt.Sprintf("the body is over %d MiB", maxBody>>20), nil).
			WithHint("send large files in parts, or as multipart/form-data")
	}
	return errs.E("guest", errs.Invalid, "invalid JSON body", err)
}

// failure is an error with the status or code that the protocol wants.
type failure struct {
	status int
	code   string
	err    error
}

func (f *failure) Error() string { return f.err.Error() }
func (f *failure) Unwrap() error { return f.err }

// statuses are those of kinds; what the filesystem refused is 422, and what is
// not listed 500.
var statuses = map[errs.Kind]int{
	errs.Invalid: 400, errs.Usage: 400, errs.NotExist: 404, errs.Exist: 409, errs.Expired: 409, errs.TooBig: 413,
	errs.NotDir: 422, errs.IsDir: 422, errs.NotEmpty: 422, errs.Permission: 422, errs.Access: 422, errs.NoSpace: 422,
	errs.ReadOnly: 422, errs.Busy: 422, errs.Timeout: 422, errs.NameTooLong: 422, errs.Loop: 422, errs.Unsupported: 501, errs.Unavailable: 502,
}

// fail sends err as the protocol's error object.
func fail(w http.ResponseWriter, err error) {
	status, ok := statuses[errs.KindOf(err)]
	if !ok {
		status = http.StatusInternalServerError
	}
	answer := struct {
		Error string `json:"error"`
		Code  string `json:"code,omitempty"`
	}{Error: err.Error()}
	if hint := errs.HintOf(err); hint != "" {
		answer.Error += " (" + hint + ")"
	}
	if f, ok := errors.AsType[*failure](err); ok {
		answer.Code = f.code
		if f.status != 0 {
			status = f.status
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(answer) // an error is the client's connection
}

// refused wraps what the kernel said about a file; nil stays nil.
func refused(op string, err error) error {
	if err == nil {
		return nil
	}
	return errs.E(op, disk.KindOf(err), "", err)
}
