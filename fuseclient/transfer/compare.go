package transfer

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"time"

	"agentdrive/metaserver/meta"
)

// hasContent reports whether the old file already has the content of f.
func (j *Job) hasContent(ctx context.Context, p *pair, f fileCopy) bool {
	switch {
	case f.old == nil || f.old.kind() != f.kind() || f.old.size != f.size:
		return false
	case !j.Checksum && !f.looksLike(*f.old):
		return false
	case f.kind() == meta.ModeSymlink:
		return f.target == f.old.target && (j.Checksum || !f.named)
	case !j.Checksum:
		known, unchanged := j.equal.lookup(j.CacheFile, f.entry, *f.old)
		if f.named { // is copied again if that costs little, unless an earlier session of this Job has copied it
			return unchanged && (f.size > largeFile || j.reported.has(string(Copy)+f.name))
		} else if unchanged || !known && timeIdentifies(f.entry, *f.old) {
			return true
		}
	}
	awaitNextTick(f.entry)
	awaitNextTick(*f.old)
	equal := equalFiles(ctx, p, f)
	if equal {
		j.equal.add(f.entry, *f.old)
	}
	return equal
}

// rememberCopy records that the file of e's name in dir has just got the content of e.
func (j *Job) rememberCopy(ctx context.Context, dir directory, e entry) {
	if j.DryRun || j.Shared.Load() > 0 { // shared blocks are compared without reading them
		return
	}
	if now, err := dir.stat(ctx, e.name); err == nil && now.looksLike(e) {
		j.equal.add(e, now)
	}
}

// timeIdentifies reports whether an equal modification time shows that old is a copy of e.
// A whole second does not, since archives and reproducible builds give it to every version.
// Nor does the time of a source that has changed since old did, which may have been set back.
func timeIdentifies(e, old entry) bool {
	return e.mtime%int64(time.Second) != 0 && e.ctime < old.ctime
}

// equalFiles reads all but the holes and blocks that both files have. If it cannot, the file is copied,
// which reports an unreadable source and replaces an unreadable destination.
func equalFiles(ctx context.Context, p *pair, f fileCopy) bool {
	src, err := p.src.open(ctx, f.srcName)
	if err != nil {
		return false
	}
	defer src.close()
	dst, err := p.dst.open(ctx, f.name)
	if err != nil {
		return false
	}
	defer dst.close()
	watchMappedWrites(src, f.entry)
	watchMappedWrites(dst, *f.old)
	isListed := func(file source, listed entry) bool {
		now, err := file.stat(ctx)
		return err == nil && now.id == listed.id
	}
	return isListed(src, f.entry) && isListed(dst, *f.old) &&
		equalContents(ctx, &content{entry: f.entry, from: src}, &content{entry: *f.old, from: dst})
}

func equalContents(ctx context.Context, a, b *content) bool {
	for off := uint64(0); off < a.size; {
		start, end, errA := a.nextData(ctx, off)
		startB, endB, errB := b.nextData(ctx, off)
		if startB < start {
			start, end = startB, endB
		}
		start, end, err := nextUnshared(ctx, a.from, b.from, start, end)
		if cmp.Or(errA, errB, err) != nil || !equalRanges(ctx, a.from, b.from, start, end-start) {
			return false
		}
		off = end
	}
	return true
}

func equalRanges(ctx context.Context, a, b source, off, length uint64) bool {
	ra, rb := a.section(ctx, off, length), b.section(ctx, off, length)
	defer ra.Close()
	defer rb.Close()
	step := min(length, 256<<10)
	bufA, bufB := make([]byte, step), make([]byte, step)
	for ; length > 0; length -= step {
		step = min(step, length)
		_, errA := io.ReadFull(ra, bufA[:step])
		_, errB := io.ReadFull(rb, bufB[:step])
		if errA != nil || errB != nil || !bytes.Equal(bufA[:step], bufB[:step]) {
			return false
		}
	}
	return true
}
