package server

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

func (s *mirrorService) statObjects(ctx context.Context, q *meta.StatObjectsCall) (*meta.ObjectsReply, error) {
	if len(q.Paths) > meta.MaxObjectsPerCall {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("a call takes at most %d paths", meta.MaxObjectsPerCall), nil)
	}
	if !q.KnowsServices {
		if err := s.admitOldCommand(ctx, q.Group, q.Drive); err != nil {
			return nil, err
		}
	}
	reply := new(meta.ObjectsReply)
	return reply, s.replicas.confirmed(ctx, q.Group)(func(v kv.View) error {
		find, err := state.FileFinder(v, q)
		if err != nil {
			return err
		}
		for _, path := range q.Paths {
			space, attr, err := find(string(path))
			if err != nil {
				return err
			}
			file, err := describeObjectFile(v, space, string(path), &attr)
			if err != nil {
				return err
			}
			reply.Files = append(reply.Files, file)
		}
		return nil
	})
}

func describeObjectFile(v kv.View, space tree.Space, path string, attr *meta.Attr) (meta.ObjectFile, error) {
	file := meta.ObjectFile{Path: meta.RawPath(path), Mode: attr.Mode, Modified: attr.Mtime}
	if !attr.IsDir() {
		file.Size = attr.Size
	}
	if attr.Mode&meta.ModeType != meta.ModeRegular {
		return file, nil
	}
	sources, whole, err := space.Sources(v, attr)
	for _, source := range sources {
		if key := objectKey(source); !slices.Contains(file.Reads, key) {
			file.Reads = append(file.Reads, key)
		}
	}
	if whole {
		o := sources[0]
		file.Object = &meta.Object{Key: objectKey(o), Version: o.Version, ETag: o.ETag, Size: o.Size, Modified: attr.Mtime}
	}
	return file, err
}

func objectKey(source chunk.Source) string {
	_, prefix := bucket.Split(source.Location)
	return prefix + source.Name
}

func (s *mirrorService) listObjects(ctx context.Context, q *meta.ListObjectsCall) (*meta.ObjectsReply, error) {
	l := objectLister{drive: q.Drive}
	err := s.replicas.leading(ctx, q.Group, func(h *host, v kv.View) error {
		d, err := state.LiveDrive(v, q.Drive)
		if err != nil {
			return err
		}
		if err := state.CheckNotMerging(v, d.ID); err != nil {
			return err
		}
		l.host, l.view, l.space = h, v, d.Space()
		return l.walk(meta.RootIno, "", string(q.After))
	})
	return &l.page, err
}

// listedBytes of files end a page, because the lister looks at each of their blocks.
const listedBytes = 64 << 30

// objectLister reads one page of a meta.ListObjectsCall.
type objectLister struct {
	host  *host
	view  kv.View
	drive meta.DriveID
	space tree.Space

	page  meta.ObjectsReply
	bytes uint64 // of the files in page
}

// walk lists what is below a directory and sorts after the relative path after. For example, with
// "a/b" it lists what follows "b" in the directory "a", and then the entries that follow "a/".
func (l *objectLister) walk(dir meta.Ino, prefix, after string) error {
	resume, below, inDir := strings.Cut(after, "/")
	if inDir {
		resume += "/"
	}
	for from := resume; ; {
		res, err := l.host.reader.sorted.list(l.host.group, l.view, core.Read{Drive: l.drive}, &meta.ListSorted{Dir: dir, From: from})
		if err != nil {
			return err
		}
		entries := res.(*meta.SortedResult)
		for _, e := range entries.Entries {
			key, skipped := meta.SortKey(e.Name, e.Attr.Mode), ""
			if key == resume {
				skipped = below
			} else {
				err = l.add(prefix+e.Name, &e.Attr)
			}
			if err == nil && !l.page.More && e.Attr.IsDir() {
				err = l.walk(e.Attr.Ino, prefix+key, skipped)
			}
			if err != nil || l.page.More {
				return err
			}
			from = key + "\x00"
		}
		if entries.EOF {
			return nil
		}
	}
}

// add appends a path to the page, or sets More if the page is full.
func (l *objectLister) add(path string, attr *meta.Attr) error {
	if len(l.page.Files) == meta.MaxObjectsPerCall || l.bytes >= listedBytes {
		l.page.More = true
		return nil
	}
	file, err := describeObjectFile(l.view, l.space, path, attr)
	file.Reads = nil
	l.page.Files, l.bytes = append(l.page.Files, file), l.bytes+file.Size
	return err
}
