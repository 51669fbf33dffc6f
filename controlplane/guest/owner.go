package guest

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"agentdrive/internal/errs"
)

// What the API makes belongs to whoever runs the API's processes: they could not
// change it otherwise. What there was keeps its owner.

// own gives a file that was just made to its owner.
func (h *Handler) own(f *os.File) error {
	if h.user == nil {
		return nil
	}
	return f.Chown(int(h.user.UID), int(h.user.GID))
}

// makeDirs creates a directory and its missing parents, and gives the new directories to the sandbox's user.
func (h *Handler) makeDirs(dir string) error {
	var made []string // innermost first
	for at := dir; h.user != nil; at = filepath.Dir(at) {
		if _, err := os.Lstat(at); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		made = append(made, at)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for _, at := range made {
		if err := os.Lchown(at, int(h.user.UID), int(h.user.GID)); err != nil {
			return err
		}
	}
	return nil
}

// writeFile replaces the content of path, in place, so that links, mounts and
// owners stay. Parents are made.
func (h *Handler) writeFile(path string, content io.Reader, mode fs.FileMode) error {
	if st, err := os.Stat(path); err == nil && st.Mode().IsRegular() {
		mode = modeOfReplaced(mode)
	} else if err == nil {
		kind := errs.Access
		if st.IsDir() {
			kind = errs.IsDir
		}
		return errs.E("write", kind, path+" is not a regular file", nil)
	}
	if err := h.makeDirs(filepath.Dir(path)); err != nil {
		return refused("write", err)
	}
	f, err := h.openToWrite(path)
	if err != nil {
		return refused("write", err)
	}
	_, err = io.Copy(f, content)
	closeErr := f.Close()
	if err == nil {
		err = closeErr
	}
	if err != nil {
		return refused("write", err)
	}
	return setMode(path, mode)
}

func (h *Handler) openToWrite(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if errors.Is(err, fs.ErrExist) {
		return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o644)
	}
	if err != nil {
		return nil, err
	}
	if err := h.own(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// ownAll gives a tree that was just made to its owner.
func (h *Handler) ownAll(root string) error {
	if h.user == nil {
		return nil
	}
	return filepath.WalkDir(root, func(p string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Lchown(p, int(h.user.UID), int(h.user.GID))
	})
}
