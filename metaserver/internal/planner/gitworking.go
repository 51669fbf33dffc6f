package planner

import (
	"bytes"
	"slices"

	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/meta"
)

// A working file is not its blob. Git converts line endings and encodings, expands $Id$, runs filters such as
// LFS, and may write a symbolic link as a regular file. Some of those settings are outside the drive, and the servers
// run no filter. So the planner reads no settings, and asks the index which blob a working file stands for.

// workingFile is the file of one side at a tracked path.
type workingFile struct {
	*File
	side     side
	recorded gitmerge.CommittedFile // what the side's index says that the file is, if anything
	inBase   bool
}

// workingPath finds what the blobs of one path look like as working files.
type workingPath struct {
	contents *Contents
	files    []workingFile // those of theirs, ours and the base that exist, in that order
}

func newWorkingPath(in *input, c gitmerge.SharedChange, v versions) workingPath {
	stat := func(f *File) gitmerge.WorkingStat {
		if f == nil {
			return gitmerge.WorkingStat{}
		}
		return gitmerge.WorkingStat{Size: f.Size, Mtime: f.Mtime, Ctime: f.Ctime}
	}
	recorded := c.Recorded([3]gitmerge.WorkingStat{stat(v.base), stat(v.ours), stat(v.theirs)})
	files := []workingFile{{v.theirs, in.theirs, recorded[2], false}, {v.ours, in.ours, recorded[1], false}, {v.base, in.base, recorded[0], true}}
	return workingPath{in.options.Contents, slices.DeleteFunc(files, func(f workingFile) bool { return f.File == nil || f.IsDir() })}
}

// standsFor reports whether f is known to be a checkout of c, apart from the executable bit.
func (p workingPath) standsFor(f workingFile, c gitmerge.CommittedFile) bool {
	return c.Mode != 0 && (f.recorded.SameBlob(c) || p.hasBytesOf(f, c))
}

func (p workingPath) hasBytesOf(f workingFile, c gitmerge.CommittedFile) bool {
	if f.Target != "" {
		return c.Mode == meta.ModeSymlink && c.Matches([]byte(f.Target))
	}
	data, ok := p.contents.bytes(f.side, f.File)
	return ok && p.isWrittenAsFile(c) && (c.Matches(data) || p.usesCRLF() && c.Matches(toLF(data)))
}

// isWrittenAsFile is also true for a symbolic link if no side has a real one, as with core.symlinks=false.
func (p workingPath) isWrittenAsFile(c gitmerge.CommittedFile) bool {
	if c.Mode == meta.ModeSymlink {
		return !slices.ContainsFunc(p.files, func(f workingFile) bool { return f.Target != "" })
	}
	return c.Mode&meta.ModeType == meta.ModeRegular
}

// usesCRLF reports whether all lines end in CRLF on all sides. Whatever the settings, that is then no side's own change.
func (p workingPath) usesCRLF() bool {
	return !slices.ContainsFunc(p.files, func(f workingFile) bool {
		data, _ := p.contents.bytes(f.side, f.File)
		lines := bytes.Count(data, []byte("\n"))
		return lines == 0 || lines != bytes.Count(data, []byte("\r\n"))
	})
}

func toLF(data []byte) []byte { return bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n")) }

// isConvertedAlike is false if the indexes show that one side has changed how git converts the file, for
// example by adding eol=lf. That side's working file is then a change, although its blob is the same.
func (p workingPath) isConvertedAlike() bool {
	known := slices.DeleteFunc(slices.Clone(p.files), func(f workingFile) bool { return f.recorded.Mode == 0 || !f.IsRegular() })
	if len(known) < 2 {
		return true
	}
	a, b := known[0], known[1]
	if a.recorded.SameBlob(b.recorded) {
		return p.contents.equal(a.side, a.File, b.side, b.File)
	}
	inA, okA := p.contents.bytes(a.side, a.File)
	inB, okB := p.contents.bytes(b.side, b.File)
	return !okA || !okB || a.recorded.Matches(inA) == b.recorded.Matches(inB)
}

// find returns a side's checkout of c.
func (p workingPath) find(c gitmerge.CommittedFile) (workingFile, bool) {
	for _, f := range p.files {
		if p.standsFor(f, c) {
			return f, true
		}
	}
	return workingFile{}, false
}

// isCheckout reports whether the file f of the side s, which may be nil, has the content of a checkout of c.
func (p workingPath) isCheckout(s side, f *File, c gitmerge.CommittedFile) bool {
	if f == nil {
		return c.Mode == 0
	}
	return slices.ContainsFunc(p.files, func(known workingFile) bool {
		return p.standsFor(known, c) && p.contents.equal(s, f, known.side, known.File)
	})
}

// content returns the bytes of a checkout of c. If no side has them, they come from the blob, unless an index
// shows that git converts more than the line endings. If no index shows such a conversion, both sides
// seem to have changed the converted lines, so any difference between them is a conflict.
func (p workingPath) content(c gitmerge.CommittedFile) (data []byte, ok bool) {
	if f, found := p.find(c); found {
		return p.contents.bytes(f.side, f.File)
	}
	isConverted := func(f workingFile) bool { return f.recorded.Mode != 0 && !p.hasBytesOf(f, f.recorded) }
	if !p.isWrittenAsFile(c) || slices.ContainsFunc(p.files, isConverted) {
		return nil, false
	}
	if data = c.Content(); len(data) > 0 && p.usesCRLF() {
		data = bytes.ReplaceAll(toLF(data), []byte("\n"), []byte("\r\n"))
	}
	return data, data != nil
}
