package tree

import (
	"bytes"
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// records has every record of the package with examples.
var records = []struct {
	name     string
	empty    func() wire.Message
	examples []wire.Message
}{
	{"Inode", func() wire.Message { return &inode{} }, []wire.Message{
		&inode{
			Attr: meta.Attr{
				Mode: dir, Nlink: 3, UID: 1, GID: 2, Size: 7, Atime: -5, Mtime: birth, Ctime: birth, Btime: 1, DataVersion: 9,
			}, Parent: 1, Group: 5, NextSlot: 6,
		},
		&inode{Attr: meta.Attr{Mode: file, Nlink: 1, Size: 10, Bytes: 5}, Parent: 8, Content: 4, Extents: 2, Trim: trim{From: 1, To: 9, Version: 3}},
		&inode{Attr: meta.Attr{Mode: file, Xattrs: true}, XattrSize: 11, XattrKeys: 1, Small: []xattr{{Name: "user.a", Value: []byte("x")}, {Name: "user.b"}}},
		&inode{Attr: meta.Attr{Mode: meta.ModeSymlink | 0o777, Size: 2}, Target: "ab"},
		&inode{Attr: meta.Attr{Mode: meta.ModeChar, Rdev: 0x501}},
		&inode{Attr: meta.Attr{Mode: meta.ModeFIFO}},
	}},
	{"entry", func() wire.Message { return &entry{} }, []wire.Message{&entry{Ino: 1 << 40, Type: meta.ModeDir}}},
	{"Credit", func() wire.Message { return &Credit{} }, []wire.Message{&Credit{meta.Room{Bytes: 1, Files: 2}, []meta.Ino{3}}}},
	{"dirQuota", func() wire.Message { return &dirQuota{} }, []wire.Message{&dirQuota{meta.Room{Bytes: 1}, meta.Room{Files: 2}, 3, true}}},
	{"counters", func() wire.Message { return &counters{} }, []wire.Message{&counters{1, 2, 3, 4, true, 0}, &counters{}}},
	{"extent", func() wire.Message { return &extent{} }, []wire.Message{
		&extent{Extent: meta.Extent{Len: 2, Kind: meta.ExtentInline, Inline: []byte("ab")}, Version: 3},
		&extent{Extent: blockExtent(chunk.BlockID{1, 2}, 0, 5, 4096), Version: 300},
	}},
	{"xattrRec", func() wire.Message { return &xattrRec{} }, []wire.Message{&xattrRec{[]byte("value")}, &xattrRec{}}},
	{"count", func() wire.Message { return &count{} }, []wire.Message{&count{2}}},
	{
		"orphan", func() wire.Message { return &orphan{} }, []wire.Message{
			&orphan{}, &orphan{true, []meta.SessionID{1, 500}, []meta.Ino{3, 1 << 40}, 7, 9, "name"},
		},
	},
	{"MergeMark", func() wire.Message { return &record.MergeMark{} }, []wire.Message{&record.MergeMark{Point: layers.Point{Layer: 2, Pin: 3}}}},
	{"gcTask", func() wire.Message { return &gcTask{} }, []wire.Message{&gcTask{77777}}},
	{"BlockRec", func() wire.Message { return &BlockRec{} }, []wire.Message{
		&BlockRec{1, 2, 3, 4, 5, BlockLive, []chunk.ServerID{1, 2}, 0, nil, 0}, &BlockRec{Len: 1, State: BlockFreed}}},
	{"repair", func() wire.Message { return &repair{} }, []wire.Message{&repair{1, 2, 3}}},
	{"freed", func() wire.Message { return &freed{} }, []wire.Message{&freed{-1, 2, 3, 4}}},
	{"Reservation", func() wire.Message { return &Reservation{} }, []wire.Message{&Reservation{[]ReservedBlock{{chunk.BlockID{1}, 2, 3, 4}}}}},
	{"reservedLayer", func() wire.Message { return &reservedLayer{} }, []wire.Message{&reservedLayer{7}}},
	{"Relocation", func() wire.Message { return &Relocation{} }, []wire.Message{
		&Relocation{meta.NewBlock{Len: 9, Acked: []chunk.ServerID{1}}, []Move{{1, 2, 3, 4, 5}}}}},
	{
		"BlockMove", func() wire.Message { return &BlockMove{} },
		[]wire.Message{&BlockMove{chunk.BlockID{1}, 2, []chunk.ServerID{4}, []chunk.ServerID{1, 2}, false, false, 0, nil}},
	},
	{"Conversions", func() wire.Message { return &Conversions{} }, []wire.Message{
		&Conversions{[]Conversion{{chunk.BlockID{1}, 2, 3, []chunk.ServerID{4}, chunk.Layout{Tag: 5, Bucket: "s3://cold", Sums: []uint32{6}}}}}}},
	{"ObjectEdit", func() wire.Message { return &ObjectEdit{} }, []wire.Message{
		&ObjectEdit{"a/b", meta.ModeRegular, chunk.Source{Mirror: 1, Location: "s3://user", Name: "a/b", Version: "v", ETag: "e", Size: 3, Offset: 1}, 2, birth}}},
	{"DiscardedObject", func() wire.Message { return &DiscardedObject{} }, []wire.Message{&DiscardedObject{Bucket: "s3://cold", Since: birth}}},
	{"newRanges", func() wire.Message { return &newRanges{} }, []wire.Message{&newRanges{{[]byte("D1"), []byte("D2")}, {[]byte("E1"), []byte("E1")}, {[]byte("I1"), []byte("I3")}}}},
	{"surplus", func() wire.Message { return &surplus{} }, []wire.Message{&surplus{birth}}},
	{"totals", func() wire.Message { return &totals{} }, []wire.Message{&totals{1, 1 << 50}}},
}

// TestRecordsListed fails when a record of the package is missing above.
func TestRecordsListed(t *testing.T) {
	var listed []string
	for _, r := range records {
		listed = append(listed, r.name)
	}
	slices.Sort(listed)
	if found := wireTypes(t); !slices.Equal(found, listed) {
		t.Errorf("types with a layout: %v\nlisted: %v", found, listed)
	}
}

// wireTypes names the types of this package and of package record that have a method Wire.
func wireTypes(t *testing.T) (names []string) {
	own, ownErr := filepath.Glob("*.go")
	shared, err := filepath.Glob("../internal/record/*.go")
	if err := cmp.Or(ownErr, err); err != nil {
		t.Fatal(err)
	}
	for _, file := range append(own, shared...) {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range parsed.Decls {
			fn, ok := d.(*ast.FuncDecl)
			if !ok || fn.Recv == nil || fn.Name.Name != "Wire" {
				continue
			}
			if star, ok := fn.Recv.List[0].Type.(*ast.StarExpr); ok {
				names = append(names, star.X.(*ast.Ident).Name)
			}
		}
	}
	slices.Sort(names)
	return names
}

func TestRecordsRoundTrip(t *testing.T) {
	for _, r := range records {
		for i, x := range r.examples {
			b := encode(x)
			if b[0] != recordVersion {
				t.Errorf("%s %d: version %d", r.name, i, b[0])
			}
			y := r.empty()
			if err := decode([]byte("k"), b, y); err != nil {
				t.Errorf("%s %d: %v", r.name, i, err)
			} else if again := encode(y); !bytes.Equal(again, b) {
				t.Errorf("%s %d: %x became %x", r.name, i, b, again)
			}
			if err := decode([]byte("k"), append(slices.Clone(b), 0), r.empty()); !errs.Is(err, errs.Corrupt) {
				t.Errorf("%s %d: trailing byte: %v", r.name, i, err)
			}
			if err := decode([]byte("k"), append([]byte{writerVersion + 1}, b[1:]...), r.empty()); !errs.Is(err, errs.Version) {
				t.Errorf("%s %d: future version: %v", r.name, i, err)
			}
			for cut := range b {
				if err := decode([]byte("k"), b[:cut], r.empty()); !errs.Is(err, errs.Corrupt) {
					t.Errorf("%s %d: %d of %d bytes: %v", r.name, i, cut, len(b), err)
				}
			}
		}
	}
}

// FuzzRecords: what decodes, encodes to the same bytes.
func FuzzRecords(f *testing.F) {
	for i, r := range records {
		for _, x := range r.examples {
			f.Add(uint8(i), encode(x))
		}
	}
	f.Fuzz(func(t *testing.T, which uint8, b []byte) {
		r := records[int(which)%len(records)]
		x := r.empty()
		if decode([]byte("k"), b, x) != nil {
			return
		}
		if again := wire.Marshal(nil, b[0], x); !bytes.Equal(again, b) {
			t.Errorf("%s: %x became %x", r.name, b, again)
		}
	})
}

// TestExtentKeys: a record whose key cannot be right is refused.
func TestExtentKeys(t *testing.T) {
	s := Space{Layer: 1}
	val := encode(&extent{Extent: blockExtent(chunk.BlockID{1}, 0, 0, 100)})
	for last, ok := range map[uint64]bool{98: false, 99: true, meta.MaxSize - 1: true, meta.MaxSize: false, 1<<64 - 1: false} {
		e, err := decodeExtent(s.extentKey(1, last), val)
		if ok != (err == nil) || ok && e.Off != last-99 {
			t.Errorf("last %d: %+v, %v", last, e, err)
		}
		if !ok && !errs.Is(err, errs.Corrupt) {
			t.Errorf("last %d: %v", last, err)
		}
	}
}
