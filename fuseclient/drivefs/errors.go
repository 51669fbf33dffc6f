package drivefs

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"syscall"

	"agentdrive/internal/errs"
)

// pathError leaves nil and io.EOF as they are.
func (f *FS) pathError(op, name string, err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	return &fs.PathError{Op: op, Path: name, Err: f.explain(err)}
}

// explain names the cause if the session has ended. An expired or revoked token makes every inode look deleted.
func (f *FS) explain(err error) error {
	if f.closed.Load() {
		return fs.ErrClosed
	} else if f.client.Over() {
		_, why := f.client.State()
		err = errs.E("", errs.Refused, why, nil)
	}
	return portable(err)
}

// interrupted is portable for the errors of opening and closing a session, which do not say that ctx has ended.
func interrupted(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w: %w", ctx.Err(), portable(err))
	}
	return portable(err)
}

// portable translates the kind of an error, which programs outside this module cannot name.
func portable(err error) error {
	switch errs.KindOf(err) {
	case errs.Other:
		return err
	case errs.NotExist, errs.Exist: // os.IsNotExist and os.IsExist accept only a bare errno
		return errs.Errno(err)
	}
	return driveError{err}
}

// driveError keeps the text of an error, and matches its errno.
type driveError struct{ error }

func (e driveError) Unwrap() []error {
	errno := errs.Errno(e.error)
	switch errno {
	case syscall.EINVAL:
		return []error{e.error, errno, fs.ErrInvalid}
	case syscall.EROFS:
		return []error{e.error, errno, fs.ErrPermission}
	}
	return []error{e.error, errno}
}
