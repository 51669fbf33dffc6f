package atomicfile

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"

	"agentdrive/internal/errs"
)

// WriteJSON is Write for the JSON of value, indented so that an operator can read it.
func WriteJSON[T any](path string, value T) error {
	text, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return errs.E("write", errs.Other, path, err)
	}
	return Write(path, append(text, '\n'))
}

// ReadJSON decodes a file into value. The error is errs.NotExist for a missing file, and errs.IO for a
// file that cannot be read. For a file that does not decode it is errs.Corrupt, with remedy as its hint.
func ReadJSON[T any](op, path string, value *T, remedy string) error {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return errs.E(op, errs.NotExist, "", err)
	} else if err != nil {
		return errs.E(op, errs.IO, "", err)
	}
	if err := json.Unmarshal(text, value); err != nil {
		return errs.E(op, errs.Corrupt, "cannot parse "+path, err).WithHint(remedy)
	}
	return nil
}
