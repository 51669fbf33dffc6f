package gitrepo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"path"

	"github.com/go-git/go-git/v5/plumbing"

	"agentdrive/internal/gitattributes"
	"agentdrive/internal/gitindex"
	"agentdrive/internal/lazyregexp"
)

// maxText is the size of the largest file whose line ends are converted.
const maxText = 32 << 20

var expandedID = lazyregexp.New(`\$Id:[^$\n]*\$`)

// workFile is a file of the working tree, and how git would store it.
type workFile struct {
	Entry
	name     string // below the top
	filter   string // needs a program, or an encoding
	text     bool   // CRLF becomes LF
	autoText bool   // the same, unless the file is binary or its last version has CRLF
	ident    bool
}

func (w *workTree) newWorkFile(rules dirRules, name string, e Entry) workFile {
	value := func(attribute string) string {
		v := cmp.Or(w.overrides.Value(name, attribute), rules.attributes.Value(w.fold(name), attribute))
		if v == gitattributes.Unspecified || e.Mode&typeMask == typeSymlink {
			return ""
		}
		return v
	}
	f := workFile{Entry: e, name: name, ident: value("ident") == gitattributes.Set}
	for _, attribute := range []string{"working-tree-encoding", "filter"} {
		if v := value(attribute); v != "" && v != gitattributes.Set && v != gitattributes.Unset {
			f.filter = attribute + "=" + v
		}
	}
	switch text := cmp.Or(value("text"), value("crlf")); text {
	case "":
		f.text = value("eol") == "lf" || value("eol") == "crlf"
		f.autoText = !f.text && w.autoCRLF && e.Mode&typeMask == typeRegular
	case "auto":
		f.autoText = true
	default:
		f.text = text != gitattributes.Unset
	}
	return f
}

// addFile reads a file that may have changed.
func (w *workTree) addFile(ctx context.Context, f workFile, old gitindex.Entry) error {
	var seen textStats
	var id ID
	sum := sha256.New()
	hash := func(s stream) error {
		hasher := plumbing.NewHasher(plumbing.BlobObject, s.size)
		to := io.MultiWriter(hasher, &seen)
		if f.filter != "" {
			to = io.MultiWriter(to, sum)
		}
		_, err := io.Copy(to, s)
		id = hasher.Sum()
		return err
	}
	if err := w.withContent(ctx, workFile{Entry: f.Entry, name: f.name}, hash); err != nil {
		return err
	}
	isSame := id == objectOf(old)
	f.text = seen.hasCR && !isSame && (f.text || f.autoText && !seen.hasNUL && !w.blobHas(ctx, old, "\r\n"))
	f.ident = f.ident && !isSame
	switch {
	case isSame:
	case f.filter == "filter=lfs" && w.blobHas(ctx, old, fmt.Sprintf("oid sha256:%x", sum.Sum(nil))):
		id = objectOf(old)
	case f.filter != "" || (f.text || f.ident) && f.Size > maxText:
		w.notes.add(fmt.Sprintf("any uncommitted change of %q, which git converts (%q)", path.Join(w.top, f.name), cmp.Or(f.filter, "text")))
		if old.Name != "" {
			w.keep(old)
		}
		return nil
	case f.text || f.ident:
		if err := w.withContent(ctx, f, hash); err != nil {
			return err
		}
	}
	w.add(w.indexName(f.name), w.modeOf(old, f.Entry), id)
	if id != objectOf(old) || old.Extended != 0 { // `git add --intent-to-add` may store no object
		w.mu.Lock()
		defer w.mu.Unlock()
		w.blobs[id] = f
	}
	return nil
}

// blobHas reports whether the blob of an entry is known to contain a text.
func (w *workTree) blobHas(ctx context.Context, e gitindex.Entry, text string) bool {
	w.converting.Lock()
	defer w.converting.Unlock()
	c, err := w.read(ctx, objectOf(e), plumbing.BlobObject)
	return err == nil && bytes.Contains(c.data, []byte(text))
}

// withContent calls use for the blob of a file.
func (w *workTree) withContent(ctx context.Context, f workFile, use func(stream) error) error {
	if f.Mode&typeMask == typeSymlink {
		return use(content{plumbing.BlobObject, []byte(f.Target)}.stream())
	}
	file, err := w.fs.Open(ctx, path.Join(w.top, f.name))
	if isMissing(err) {
		return changed(path.Join(w.top, f.name))
	} else if err != nil {
		return err
	}
	defer file.Close()
	if !f.text && !f.ident {
		size := file.Stat().Size
		r := file.Section(ctx, 0, size)
		defer r.Close()
		return use(stream{plumbing.BlobObject, int64(size), r})
	}
	w.converting.Lock()
	defer w.converting.Unlock()
	data, err := readAll(ctx, file)
	if err != nil {
		return err
	}
	if f.text && !(f.autoText && isBinary(data)) {
		data = bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n"))
	}
	if f.ident {
		data = expandedID().ReplaceAllLiteral(data, []byte("$Id$"))
	}
	return use(content{plumbing.BlobObject, data}.stream())
}

// isBinary is git's guess for text=auto.
func isBinary(data []byte) bool {
	control := 0
	for _, b := range bytes.TrimSuffix(data, []byte{0x1a}) {
		if b == 0x7f || b < ' ' && bytes.IndexByte([]byte("\b\t\n\f\r\x1b"), b) < 0 {
			control++
		}
	}
	return control > (len(data)-control)/128 || bytes.Count(data, []byte("\r")) != bytes.Count(data, []byte("\r\n"))
}

// textStats notes what passes through it.
type textStats struct{ hasCR, hasNUL bool }

func (s *textStats) Write(p []byte) (int, error) {
	s.hasCR, s.hasNUL = s.hasCR || bytes.IndexByte(p, '\r') >= 0, s.hasNUL || bytes.IndexByte(p, 0) >= 0
	return len(p), nil
}
