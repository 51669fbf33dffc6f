package server

import (
	"context"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/s3"
	"agentdrive/internal/unique"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// mirrorService answers the calls about drives that have a user's bucket behind them.
type mirrorService struct {
	replicas *replicaSet
	checked  atomic.Uint64 // the last drive whose bucket the chunk servers have shown that they can read

	detachChecks sync.Map // of detachCheck, by drive
}

func (s *mirrorService) source(ctx context.Context, q *meta.SourceCall) (*meta.SourceReply, error) {
	reply := new(meta.SourceReply)
	return reply, s.replicas.leading(ctx, q.Group, func(h *host, v kv.View) error {
		if _, err := state.LiveDrive(v, q.Drive); err != nil {
			return err
		}
		source, err := state.SourceOf(v, q.Drive)
		if err != nil || source.Role == 0 {
			return err
		}
		reply.Source = &source
		if !q.Usage {
			return nil
		}
		if source.Detached || source.Copying {
			reply.Blocked = h.loops.Rebalancer.Progress().Blocked
		}
		return tree.ScanBlocks(v, chunk.BlockID{}, func(id chunk.BlockID, rec tree.BlockRec) bool {
			object := rec.Source()
			if object != nil && object.Mirror == uint64(source.Mirror) && rec.State == tree.BlockLive && !h.loops.Rebalancer.HasAbandoned(id) {
				reply.Bytes += uint64(rec.Len)
			}
			return true
		})
	})
}

func (s *mirrorService) beginImport(ctx context.Context, q *meta.SourceCall) (*meta.Empty, error) {
	location, err := s3.CleanLocation(q.Location)
	if err == nil && !q.KnowsServices {
		err = s.admitOldCommand(ctx, q.Group, q.Drive)
	}
	if err != nil {
		return nil, err
	}
	return s.replicas.inGroup(ctx, q.Group, &state.BeginImport{Drive: q.Drive, Location: location, Run: q.Run})
}

// admitOldCommand checks a refresh or push of release 0.5, which takes its endpoint from its variables. That release
// needs the same variables on the chunk servers, so it would use the wrong service for a drive that is elsewhere.
func (s *mirrorService) admitOldCommand(ctx context.Context, group uint32, drive meta.DriveID) error {
	h, err := s.replicas.leadingHost(ctx, group)
	if err != nil {
		return err
	}
	source, err := readBy(h.view, state.SourceOf, drive)
	if err != nil || source.Service == (chunk.Service{}) {
		return err
	}
	w, err := h.workerWithMap(ctx, false)
	if err != nil {
		return err
	}
	if w.CheckSource(ctx, chunkclient.ServiceRequest{Source: chunk.Source{Location: source.Location}, Service: source.Service, Implied: true}) != nil {
		return errs.E("", errs.Version, "the drive's bucket is at "+source.Service.Endpoint+", and this command may use another service", nil).
			WithHint("use agentdrive 0.6 or later")
	}
	return nil
}

func (s *mirrorService) finishImport(ctx context.Context, q *meta.SourceCall) (*meta.Empty, error) {
	return s.replicas.inGroup(ctx, q.Group, &state.FinishImport{Drive: q.Drive, Versioned: q.Versioned, Run: q.Run})
}

func (s *mirrorService) setService(ctx context.Context, q *meta.SourceCall) (*meta.Empty, error) {
	if v := q.Service; v.Endpoint == "" || strings.Contains(v.Endpoint, "@") || len(v.Endpoint)+len(v.Region)+len(v.Profile) > maxObjectName {
		return nil, errs.Invalidf("a service needs an endpoint without a password, and at most %d bytes", maxObjectName)
	}
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	source, err := readBy(h.view, state.SourceOf, q.Drive)
	if err != nil {
		return nil, err
	}
	w, err := h.workerWithMap(ctx, false)
	if err == nil && source.Role != 0 {
		err = w.CheckSource(ctx, chunkclient.ServiceRequest{Source: chunk.Source{Location: source.Location}, Service: q.Service, Implied: q.Implied})
	}
	if err != nil {
		return nil, err
	}
	return s.replicas.inGroup(ctx, q.Group, &state.SetService{Drive: q.Drive, Service: q.Service})
}

func (s *mirrorService) listPushed(ctx context.Context, q *meta.ListObjectsCall) (*meta.PushedReply, error) {
	reply := new(meta.PushedReply)
	return reply, s.replicas.confirmed(ctx, q.Group)(func(v kv.View) (err error) {
		reply.Paths, err = state.PushedPaths(v, q.Drive, string(q.After), meta.MaxPushedPerCall)
		return err
	})
}

func (s *mirrorService) recordPushed(ctx context.Context, q *meta.PushedCall) (*meta.Empty, error) {
	if len(q.Paths) > meta.MaxPushedPerCall || slices.ContainsFunc(q.Paths, func(r meta.PushedPath) bool { return r.Path == "" || len(r.Path) > maxObjectName }) {
		return nil, errs.Invalidf("a call takes at most %d paths, of 1 to %d bytes", meta.MaxPushedPerCall, maxObjectName)
	}
	return s.replicas.inGroup(ctx, q.Group, &state.RecordPushed{Drive: q.Drive, Push: q.Push, Paths: q.Paths})
}

// fillImports adds the buckets from which the group's drives read.
func fillImports(r *meta.GroupReply, v kv.View) error {
	buckets, err := state.ImportedBuckets(v)
	for _, b := range buckets {
		if b.Service == (chunk.Service{}) {
			r.Imports = append(r.Imports, b.Location)
		} else {
			r.Services = append(r.Services, b)
		}
	}
	return err
}

// One Raft entry has at most this many bytes of names, and makes about this many blocks.
const (
	editBytesPerEntry = meta.MaxEntry / 4
	blocksPerEntry    = 2048
)

func (s *mirrorService) putObjects(ctx context.Context, q *meta.PutObjectsCall) (*meta.Empty, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	source, err := readBy(h.view, state.SourceOf, q.Drive)
	if err != nil {
		return nil, err
	}
	edits, err := objectEdits(source, q.Changes)
	if err != nil {
		return nil, err
	}
	w, err := h.workerWithMap(ctx, false)
	if err != nil {
		return nil, err
	}
	if _, _, _, err := w.Map.Place(chunk.BlockID{}); err != nil {
		return nil, err
	}
	for i := 0; i < len(edits) && s.checked.Load() != uint64(q.Drive); i++ {
		if edits[i].Len > 0 {
			if err := w.CheckSource(ctx, chunkclient.ServiceRequest{Source: edits[i].Source, Service: source.Service}); err != nil {
				return nil, err
			}
			s.checked.Store(uint64(q.Drive))
		}
	}
	for len(edits) > 0 {
		n := editsInEntry(edits)
		op := &state.PutObjects{Drive: q.Drive, Run: q.Run, Edits: edits[:n], Seed: unique.ID(), Epoch: w.Map.Epoch(), PGs: w.Map.PGs}
		if _, err := h.submit(ctx, op); err != nil {
			return nil, err
		}
		edits = edits[n:]
	}
	h.env.Epochs.Note(w.Map.Epoch())
	return &meta.Empty{}, nil
}

// editsInEntry returns how many of the edits go into the next Raft entry.
func editsInEntry(edits []tree.ObjectEdit) (n int) {
	const fixedBytes = 64 // of the numbers in an edit
	for size, blocks := 0, uint64(0); n < len(edits) && size < editBytesPerEntry && blocks < blocksPerEntry; n++ {
		e := &edits[n]
		size += fixedBytes + len(e.Path) + len(e.Source.Location) + len(e.Source.Name) + len(e.Source.Version) + len(e.Source.ETag)
		blocks += e.Len / chunk.MaxBlock
	}
	return n
}

// Limits of S3.
const (
	maxObjectName = 1024 // bytes of a key or a version
	maxObjectSize = 50 << 40
)

// objectEdits checks changes, and splits those of large objects.
func objectEdits(source meta.DriveSource, changes []meta.ObjectChange) (edits []tree.ObjectEdit, _ error) {
	if source.Role == 0 || len(changes) > meta.MaxObjectsPerCall {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("the call needs a drive that is being imported, and at most %d changes", meta.MaxObjectsPerCall), nil)
	}
	_, prefix := bucket.Split(source.Location)
	for _, c := range changes {
		invalid := func(problem string) error {
			return errs.E("", errs.Invalid, fmt.Sprintf("cannot import %.200q: %s", c.Path, problem), nil)
		}
		if !fs.ValidPath(c.Path) || c.Path == "." || len(c.Path) > meta.MaxPath {
			return nil, invalid("it is not a clean, relative path")
		}
		edit, o := tree.ObjectEdit{Path: c.Path}, c.Object
		if o == nil {
			if c.Dir {
				edit.Type = meta.ModeDir
			}
			edits = append(edits, edit)
			continue
		}
		name, below := strings.CutPrefix(o.Key, prefix)
		switch {
		case !below || name == "":
			return nil, invalid("its object is not below " + source.Location)
		case o.ETag == "" && o.Size > 0:
			return nil, invalid("its object has no ETag, so a read could not tell whether it has changed")
		case max(len(o.Key), len(o.Version), len(o.ETag)) > maxObjectName || o.Size > maxObjectSize:
			return nil, invalid("its object exceeds the limits of S3")
		}
		edit.Type, edit.Modified = meta.ModeRegular, o.Modified
		edit.Source = chunk.Source{Mirror: uint64(source.Mirror), Location: source.Location, Name: name, Version: o.Version, ETag: o.ETag, Size: o.Size}
		for off := uint64(0); off == 0 || off < o.Size; off += tree.MaxObjectEdit {
			edit.Source.Offset, edit.Len = off, min(o.Size-off, tree.MaxObjectEdit)
			edits = append(edits, edit)
		}
	}
	return edits, nil
}
