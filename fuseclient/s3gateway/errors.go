package s3gateway

import (
	"errors"
	"net/http"

	"github.com/versity/versitygw/s3err"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
)

var errNoSuchKey error = s3err.GetAPIError(s3err.ErrNoSuchKey)

func apiError(status int, code, text string) error {
	return s3err.APIError{HTTPStatusCode: status, Code: code, Description: text}
}

func denied(text string) error  { return apiError(http.StatusForbidden, "AccessDenied", text) }
func invalid(text string) error { return apiError(http.StatusBadRequest, "InvalidArgument", text) }

func unsupported(what string) error {
	return apiError(http.StatusNotImplemented, "NotImplemented", what+" is not supported by Agent Drive.")
}

// isMissing reports whether a path or an inode leads nowhere.
func isMissing(err error) bool {
	return pathfs.IsGone(err) || errs.Is(err, errs.NotDir)
}

// s3Error translates an error of the filesystem.
func (r *request) s3Error(err error) error {
	if err == nil {
		return nil
	}
	if known, ok := errors.AsType[s3err.S3Error](err); ok {
		return known
	}
	switch errs.KindOf(err) {
	case errs.NotExist, errs.Stale:
		return errNoSuchKey
	case errs.Exist:
		return s3err.GetPreconditionFailedErr(s3err.ConditionIfNoneMatch)
	case errs.NotDir:
		return apiError(http.StatusConflict, "ObjectParentIsFile", "A prefix of the key is a file or symbolic link. Delete it, or use another key.")
	case errs.IsDir:
		return apiError(http.StatusConflict, "ExistingObjectIsDirectory",
			"The key is a directory. Delete the objects below it, and on a mount its links and special files, or use another key.")
	case errs.Access, errs.Permission, errs.ReadOnly, errs.Refused:
		return denied(err.Error())
	case errs.Quota:
		return apiError(http.StatusForbidden, "QuotaExceeded", err.Error())
	case errs.NoSpace:
		return apiError(http.StatusInsufficientStorage, "InsufficientStorage", err.Error())
	case errs.Invalid, errs.NameTooLong, errs.Range, errs.TooBig, errs.FileTooLarge:
		return invalid(err.Error())
	case errs.Unsupported:
		return apiError(http.StatusNotImplemented, "NotImplemented", err.Error())
	}
	r.logFailure(err)
	return apiError(http.StatusServiceUnavailable, "ServiceUnavailable", "The drive is not available. Try again, or see the endpoint's log.")
}

func (r *request) logFailure(err error) {
	if r.ctx.Err() == nil {
		r.g.failures.Inc()
		r.g.cfg.Log.Warn("S3 request failed", "method", r.in.Method, "path", r.in.URL.Path, "err", err)
	}
}
