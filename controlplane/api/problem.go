package api

import (
	"errors"
	"maps"
	"net/http"
	"regexp"
	"strings"

	"agentdrive/internal/errs"
)

// Problem is an error with a place in the public protocol. Other errors are
// mapped by their kind (internal/errs).
type Problem struct {
	Status  int
	Code    string // such as SANDBOX_ALREADY_EXISTS; "" is the status as a number
	Message string
	// Fields are added to the JSON object.
	Fields map[string]any
}

// Error implements error.
func (p *Problem) Error() string { return p.Message }

// statuses is the only place where a kind becomes an HTTP status. What it does
// not name is a fault of ours, 500.
var statuses = map[errs.Kind]int{
	errs.Invalid: http.StatusBadRequest, errs.Usage: http.StatusBadRequest,
	errs.NameTooLong: http.StatusBadRequest, errs.TooBig: http.StatusBadRequest,
	errs.Range: http.StatusBadRequest, errs.Unsupported: http.StatusBadRequest,
	errs.Refused: http.StatusUnauthorized, errs.Expired: http.StatusUnauthorized,
	errs.Quota:  http.StatusPaymentRequired,
	errs.Access: http.StatusForbidden, errs.Permission: http.StatusForbidden, errs.ReadOnly: http.StatusForbidden,
	errs.NotExist: http.StatusNotFound,
	errs.Exist:    http.StatusConflict, errs.Busy: http.StatusConflict, errs.NotEmpty: http.StatusConflict,
	errs.Again: http.StatusConflict, errs.Stale: http.StatusConflict,
	errs.Unavailable: http.StatusServiceUnavailable, errs.NotLeader: http.StatusServiceUnavailable, errs.Moved: http.StatusServiceUnavailable,
	errs.Locked: http.StatusServiceUnavailable, errs.Canceled: http.StatusServiceUnavailable,
	errs.Timeout: http.StatusGatewayTimeout,
	errs.NoSpace: http.StatusInsufficientStorage,
}

// problemOf is the public form of an error.
func problemOf(err error) *Problem {
	if p, ok := errors.AsType[*Problem](err); ok {
		return p
	}
	status, ok := statuses[errs.KindOf(err)]
	if !ok {
		return &Problem{Status: http.StatusInternalServerError, Message: "internal error; search the server log for this request's X-Request-Id"}
	}
	return &Problem{Status: status, Message: PublicText(err)}
}

// serverPrefix starts a message that quotes the error of a metadata server.
var serverPrefix = regexp.MustCompile(`^(metaserver: \S+: )+`)

// PublicText is what an error says to users: its outermost message and the way
// out, without the operations that led to it.
func PublicText(err error) string {
	if hint := errs.HintOf(err); hint != "" {
		return PublicMessage(err) + "; " + hintForAPI(hint)
	}
	return PublicMessage(err)
}

// PublicMessage is PublicText without the hint, for a command line that shows the hint as it was written.
func PublicMessage(err error) string {
	for cause := err; cause != nil; {
		var e *errs.Error
		if !errors.As(cause, &e) {
			break
		}
		message := serverPrefix.ReplaceAllString(e.Msg, "")
		if e.Op == "metaserver" { // the message is "ADDRESS", or "ADDRESS: answer" if another server has relayed it
			_, message, _ = strings.Cut(message, ": ")
		}
		if message != "" {
			return message
		}
		cause = e.Err
	}
	return errs.KindOf(err).String()
}

// write answers with p. The envelope fits the errors of all routes: error, code
// and message; a code in words has the status beside it.
func (p *Problem) write(w http.ResponseWriter) {
	body := map[string]any{"error": p.Message, "message": p.Message, "code": p.Status}
	if p.Code != "" {
		body["code"], body["status_code"] = p.Code, p.Status
	}
	maps.Copy(body, p.Fields)
	text, err := encode(body)
	if err != nil { // Fields that are no JSON
		text = []byte(`{"error":"internal error","message":"internal error","code":500}`)
	}
	switch p.Status {
	case http.StatusConflict, http.StatusNotImplemented: // clients would repeat it otherwise
		w.Header().Set("X-Should-Retry", "false")
	case http.StatusServiceUnavailable:
		w.Header().Set("Retry-After", "1")
	}
	writeJSON(w, p.Status, text)
}

func writeJSON(w http.ResponseWriter, status int, text []byte) {
	w.Header().Set("Content-Type", "application/json")
	write(w, status, text)
}

func write(w http.ResponseWriter, status int, text []byte) {
	w.WriteHeader(status)
	// Whoever does not read the answer has gone.
	_, _ = w.Write(text)
}

// WriteError sends the public form of err, for handlers that are not a Route.
func WriteError(w http.ResponseWriter, err error) { problemOf(err).write(w) }
