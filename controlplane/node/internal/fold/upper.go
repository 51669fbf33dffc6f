//go:build linux

package fold

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	// maxPath bounds the open directories.
	maxPath = 2 * unix.PathMax

	upperDir = "upper"
	// indexDir has a further name for each inherited file with hard links that was copied up. The file's
	// other inherited names show that copy too, although they are not in the upper directory.
	indexDir = "work/index"
)

// upperLayer is the result of a scan.
type upperLayer struct {
	root    *file
	index   []entry
	files   map[uint64]*file // by their inode numbers in the layer
	skipped int
}

// entry is a name in a directory of the upper layer. A whiteout has no file.
type entry struct {
	name string
	*file
	missing bool // the stage does not have the name yet
}

// file is an inode of any type in the upper layer.
type file struct {
	mode, uid, gid            uint32
	size                      uint64
	atime, mtime, ctime, born int64
	entries                   []entry // of a directory, sorted by name
	skipped                   bool    // a directory whose entries were not read
	unchanged                 bool    // since its stamp was made
	inherited                 bool    // ino is its origin in the base

	// If the file is unchanged, these are read only for a directory, which may have to be arranged, and for the filter.
	device   uint32
	target   string
	xattrs   map[string][]byte
	metacopy bool // its bytes are still those of its origin

	// The later steps complete these.
	ino       meta.Ino // in the stage; 0 if it has none yet
	filled    bool
	hasWriter bool
	unsettled bool // the next fold must look at it again, whatever its ctime is
}

func (f *file) kind() uint32 { return f.mode & meta.ModeType }

func (f *file) isDir() bool { return f != nil && f.kind() == meta.ModeDir }

// find reports whether a directory has a name, which may be a whiteout.
func (f *file) find(name string) (*file, bool) {
	i, found := slices.BinarySearchFunc(f.entries, name, func(e entry, name string) int { return strings.Compare(e.name, name) })
	if !found {
		return nil, false
	}
	return f.entries[i].file, true
}

// scanner reads the upper layer.
type scanner struct {
	upperLayer
	known  *stamps
	filter *filter
	buffer []byte
}

func scan(ctx context.Context, layer *os.File, root meta.Ino, known *stamps, filter *filter) (_ *upperLayer, err error) {
	const maxXattr = 64 << 10
	s := &scanner{upperLayer{files: map[uint64]*file{}}, known, filter, make([]byte, maxXattr)}
	if s.root, err = s.read(layer, upperDir, root); err != nil {
		return nil, err
	}
	if err := s.descend(ctx, layer, entry{name: upperDir, file: s.root}, &scope{path: filter.root}); err != nil {
		return nil, err
	}
	index, err := openIn(layer, indexDir)
	if errors.Is(err, os.ErrNotExist) { // the overlay was never mounted
		return &s.upperLayer, nil
	} else if err != nil {
		return nil, err
	}
	defer index.Close()
	s.index, err = s.list(index, indexDir)
	s.index = slices.DeleteFunc(s.index, func(e entry) bool { return e.file == nil || e.isDir() || !e.inherited })
	return &s.upperLayer, err
}

// descend reads all below the directory e of parent.
func (s *scanner) descend(ctx context.Context, parent *os.File, e entry, here *scope) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if len(here.path) > maxPath {
		return errs.E("", errs.Invalid, fmt.Sprintf("a path that starts with %.80q has more than %d bytes; remove it", here.path, maxPath), nil)
	}
	dir, err := openIn(parent, e.name)
	if err != nil {
		return err
	}
	defer dir.Close()
	if e.entries, err = s.list(dir, here.path); err != nil || !slices.ContainsFunc(e.entries, entry.isDir) {
		return err
	}
	if err := s.filter.enter(ctx, here, dir, e.file); err != nil {
		return err
	}
	for _, child := range e.entries {
		if !child.isDir() {
			continue
		}
		below := here.below(child.name)
		if child.skipped, err = s.filter.skips(ctx, below); err != nil {
			return err
		}
		if child.skipped {
			s.skipped++
		} else if err := s.descend(ctx, dir, child, below); err != nil {
			return err
		}
	}
	return nil
}

func (s *scanner) list(dir *os.File, path string) ([]entry, error) {
	names, err := dir.Readdirnames(0)
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	entries := make([]entry, len(names))
	for i, name := range names {
		f, err := s.read(dir, name, 0)
		if err != nil {
			return nil, fmt.Errorf("%.300q: %w", path+"/"+name, err)
		}
		entries[i] = entry{name: name, file: f}
	}
	return entries, nil
}

// read returns the file of a name, or nil for a whiteout. origin is 0 except for the root.
func (s *scanner) read(dir *os.File, name string, origin meta.Ino) (*file, error) {
	var st unix.Statx_t
	if err := unix.Statx(int(dir.Fd()), name, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &st); err != nil {
		return nil, err
	}
	device := uint32(unix.Mkdev(st.Rdev_major, st.Rdev_minor))
	if st.Mode&unix.S_IFMT == unix.S_IFCHR && device == 0 {
		return nil, nil
	} else if f := s.files[st.Ino]; f != nil {
		return f, nil
	}
	nanos := func(t unix.StatxTimestamp) int64 { return t.Sec*1e9 + int64(t.Nsec) }
	f := &file{
		mode: uint32(st.Mode), uid: st.Uid, gid: st.Gid, size: st.Size, device: device,
		atime: nanos(st.Atime), mtime: nanos(st.Mtime), ctime: nanos(st.Ctime), born: nanos(st.Btime),
	}
	s.files[st.Ino] = f
	if old, ok := s.known.Files[st.Ino]; ok && old.Born == f.born {
		f.ino, f.inherited, f.unchanged = old.Ino, old.Inherited, old.Ctime == f.ctime
	}
	if f.unchanged && !f.isDir() && name != gitignoreName {
		return f, nil
	}
	var err error
	if f.xattrs, err = readXattrs(in(dir, name), s.buffer); err == nil && f.kind() == meta.ModeSymlink {
		f.target, err = os.Readlink(in(dir, name))
	}
	if err != nil {
		return nil, err
	}
	return f, f.decode(origin)
}

// decode interprets the overlay's own extended attributes, and removes them.
func (f *file) decode(origin meta.Ino) error {
	has := func(name string) bool {
		_, found := f.xattrs[overlayPrefix+name]
		return found
	}
	f.metacopy = has("metacopy")
	isOpaque := string(f.xattrs[overlayPrefix+"opaque"]) == "y"
	if origin == 0 && !isOpaque && (has("origin") || has("redirect") || f.metacopy) {
		if origin = originIno(f.xattrs[overlayPrefix+"origin"]); origin == 0 {
			return errs.E("", errs.Unsupported, "the overlay has not recorded the file's origin in the drive", nil)
		}
	}
	if origin != 0 {
		f.ino, f.inherited = origin, true
	}
	maps.DeleteFunc(f.xattrs, func(name string, _ []byte) bool { return strings.HasPrefix(name, overlayPrefix) })
	return nil
}
