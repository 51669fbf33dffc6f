package deploy

import (
	"archive/zip"
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"agentdrive/internal/archive"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const ignoreFile = ".blaxelignore"

// Tar streams a directory as a volume template, without the file at the path secret.
func Tar(dir, secret string, note func(string)) io.ReadCloser {
	return stream(func(out io.Writer) error {
		w := archive.NewWriter(out)
		top, err := os.Stat(dir)
		if err != nil {
			return err
		}
		if err := w.Add(dir+"/.", ".", top); err != nil {
			return err
		}
		err = walk(dir, secret, []string{manifest.FileName}, note, w.Add)
		if errors.Is(err, archive.ErrDevice) {
			return fmt.Errorf("%w; list it in %s", err, ignoreFile)
		}
		if err != nil {
			return err
		}
		return w.Close()
	})
}

// zipSource streams a directory as the source of a build.
func zipSource(dir, secret string, note func(string), ignored ...string) io.ReadCloser {
	ignored = append([]string{"!.env.build", ".git", ".blaxel", "**/node_modules", "**/.venv", "**/__pycache__"}, ignored...)
	return stream(func(out io.Writer) error {
		w := zip.NewWriter(out)
		add := func(name, target string, info fs.FileInfo) (io.Writer, error) {
			h := &zip.FileHeader{Name: name, Method: zip.Deflate, Modified: info.ModTime()}
			h.SetMode(info.Mode())
			content, err := w.CreateHeader(h)
			if err == nil {
				_, err = io.WriteString(content, target)
			}
			return content, err
		}
		err := walk(dir, secret, ignored, note, func(path, name string, info fs.FileInfo) error { return addEntry(path, name, info, add) })
		if err != nil {
			return err
		}
		return w.Close()
	})
}

// stream returns what write writes. Its error replaces io.EOF.
func stream(write func(io.Writer) error) io.ReadCloser {
	r, w := io.Pipe()
	go func() {
		buffered := bufio.NewWriterSize(w, 256<<10)
		if err := write(buffered); err != nil {
			w.CloseWithError(errs.E("", errs.Invalid, "cannot archive the directory", err))
			return
		}
		w.CloseWithError(buffered.Flush())
	}()
	return r
}

// spool copies and closes an archive. The temporary file has no name.
func spool(in io.ReadCloser) (*os.File, error) {
	defer in.Close()
	f, err := os.CreateTemp("", "agentdrive-deploy-")
	if err != nil {
		return nil, err
	}
	if err = os.Remove(f.Name()); err == nil {
		_, err = io.Copy(f, in)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// addFunc starts an archive entry. target is that of a symbolic link.
type addFunc func(name, target string, info fs.FileInfo) (content io.Writer, err error)

// walk visits the files to upload. It calls note for each data directory, which no pattern can include.
func walk(dir, secret string, ignored []string, note func(string), visit func(path, name string, info fs.FileInfo) error) error {
	if datadir.Contains(dir) {
		return fmt.Errorf("%q %s; keep the project and --data apart", dir, datadir.LeftOut)
	}
	matcher, err := readIgnoreFile(dir, ignored)
	if err != nil {
		return errs.E(ignoreFile, errs.Invalid, "", err)
	}
	secretInfo, _ := os.Stat(secret) // nil matches no file
	// An fs.FS would refuse names that are not UTF-8. The slash follows a link to the directory.
	return filepath.WalkDir(dir+"/", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name, err := filepath.Rel(dir, path)
		if err != nil || name == "." {
			return err
		}
		if skip, err := matcher.MatchesOrParentMatches(name); skip && entry.IsDir() && !mayIncludeBelow(matcher, name) {
			return fs.SkipDir
		} else if entry.IsDir() && datadir.Is(path) {
			note(fmt.Sprintf("agentdrive: warning: %q %s", name, datadir.LeftOut))
			return fs.SkipDir
		} else if skip || err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil || os.SameFile(info, secretInfo) {
			return err
		}
		return visit(path, name, info)
	})
}

func mayIncludeBelow(m *patternmatcher.PatternMatcher, dir string) bool {
	return slices.ContainsFunc(m.Patterns(), func(p *patternmatcher.Pattern) bool {
		return p.Exclusion() && (strings.HasPrefix(p.String(), dir+"/") || strings.ContainsAny(p.String(), "*?["))
	})
}

func addEntry(path, name string, info fs.FileInfo, add addFunc) error {
	switch info.Mode().Type() {
	case fs.ModeDir:
		_, err := add(name+"/", "", info)
		return err
	case fs.ModeSymlink:
		target, err := os.Readlink(path)
		if err == nil {
			_, err = add(name, target, info)
		}
		return err
	case 0:
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		content, err := add(name, "", info)
		if err == nil {
			_, err = io.Copy(content, f)
		}
		return err
	}
	return errors.New(path + " is a socket, pipe or device; list it in " + ignoreFile)
}

// readIgnoreFile reads the syntax of .dockerignore, except that a pattern without a
// slash matches at any depth. "!PATTERN" also overrides the defaults.
func readIgnoreFile(dir string, defaults []string) (*patternmatcher.PatternMatcher, error) {
	text, err := os.ReadFile(filepath.Join(dir, ignoreFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	patterns := slices.Concat([]string{ignoreFile, ".env", ".env.*", "!.env.example"}, defaults)
	for line := range bytes.Lines(text) {
		parsed, err := ignorefile.ReadAll(bytes.NewReader(line))
		if err != nil {
			return nil, err
		}
		for _, p := range parsed {
			if p[0] != '!' && !bytes.Contains(bytes.TrimRight(line, "/ \r\n"), []byte("/")) {
				p = "**/" + p
			}
			patterns = append(patterns, p)
		}
	}
	return patternmatcher.New(patterns)
}
