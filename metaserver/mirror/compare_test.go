package mirror

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/bucket"
	"agentdrive/metaserver/meta"
)

const testPrefix = "data/"

// modelDrive applies changes as meta.ObjectChange describes them. It maps sort keys to objects, and those of directories to nil.
type modelDrive map[string]*meta.Object

func (d modelDrive) hasEntries(dir string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(d)), func(key string) bool { return key != dir && strings.HasPrefix(key, dir) })
}

func (d modelDrive) apply(change meta.ObjectChange) error {
	if _, ok := d[path.Dir(change.Path)+"/"]; !ok && strings.Contains(change.Path, "/") {
		return fmt.Errorf("%s has no parent", change.Path)
	}
	if d.hasEntries(change.Path + "/") {
		return fmt.Errorf("%s still has entries", change.Path)
	}
	delete(d, change.Path)
	delete(d, change.Path+"/")
	if change.Dir {
		d[change.Path+"/"] = nil
	} else if change.Object != nil {
		d[change.Path] = change.Object
	}
	return nil
}

func (d modelDrive) list() iter.Seq2[meta.ObjectFile, error] {
	var files []meta.ObjectFile
	for _, key := range slices.Sorted(maps.Keys(d)) {
		file := meta.ObjectFile{Path: meta.RawPath(strings.TrimSuffix(key, "/")), Mode: meta.ModeDir}
		if object := d[key]; object != nil {
			file.Mode, file.Size = meta.ModeRegular, object.Size
			if object.Size > 0 {
				file.Object = object
			}
		}
		files = append(files, file)
	}
	return listing(files, nil)
}

// listing yields items, and then err unless it is nil.
func listing[T any](items []T, err error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for _, item := range items {
			if !yield(item, nil) {
				return
			}
		}
		if err != nil {
			yield(*new(T), err)
		}
	}
}

// contents maps the drive's sort keys to the contents that objectsOf was given.
func (d modelDrive) contents() map[string]string {
	contents := map[string]string{}
	for key, object := range d {
		contents[key] = ""
		if object != nil {
			contents[key] = object.ETag
		}
	}
	return contents
}

func objectsOf(contents map[string]string) (objects []bucket.Listed) {
	for _, key := range slices.Sorted(maps.Keys(contents)) {
		objects = append(objects, bucket.Listed{Key: testPrefix + key, ETag: contents[key], Size: uint64(len(contents[key])), Archived: contents[key] == "archived"})
	}
	return objects
}

type outcome struct {
	Counts
	changes int
	leftOut []string
}

func (d modelDrive) sync(objects iter.Seq2[bucket.Listed, error]) (o outcome, err error) {
	leaveOut := func(key, _ string) { o.leftOut = append(o.leftOut, strings.TrimPrefix(key, testPrefix)) }
	c := comparison{leaveOut: leaveOut, change: func(change meta.ObjectChange) error {
		o.changes++
		return d.apply(change)
	}}
	err = c.run(entriesOf(objects, testPrefix, leaveOut), d.list())
	o.Counts = c.Counts
	slices.Sort(o.leftOut)
	return o, err
}

func TestOddKeys(t *testing.T) {
	long := strings.Repeat("x", meta.MaxName)
	leftOut := []string{"../up", "/root", "a", "a/./b", "cold", "data/", "nul\x00", "two//slashes", long + "x/y", "\xff"}
	objects := map[string]string{"": "", "a.txt": "1", "a/b": "2", "empty": "", "folder/": "", "hadoop": "", "hadoop/part": "3", long: "4", "é +%\n?": "5"}
	for _, key := range leftOut {
		objects[key] = "6"
	}
	objects["cold"] = "archived"
	drive := modelDrive{}
	got, err := drive.sync(listing(objectsOf(objects), nil))
	if err != nil || !slices.Equal(got.leftOut, leftOut) {
		t.Errorf("left out %q, %v", got.leftOut, err)
	}
	want := map[string]string{"a.txt": "1", "a/": "", "a/b": "2", "empty": "", "folder/": "", "hadoop/": "", "hadoop/part": "3", long: "4", "é +%\n?": "5"}
	if !maps.Equal(drive.contents(), want) {
		t.Errorf("the drive has %q", drive.contents())
	}
}

// randomBucket uses names that sort before and after a slash, so that files and directories of one name are not neighbors.
func randomBucket(r *rand.Rand) map[string]string {
	names, contents := []string{"a", "a.", "a.b", "a0", "b"}, map[string]string{}
	for range r.IntN(20) {
		key := names[r.IntN(len(names))]
		for r.IntN(2) == 0 {
			key += "/" + names[r.IntN(len(names))]
		}
		if r.IntN(8) == 0 {
			contents[key+"/"] = ""
		} else {
			contents[key] = []string{"", "1", "2"}[r.IntN(3)]
		}
	}
	return contents
}

func expectedDrive(objects map[string]string) map[string]string {
	want := maps.Clone(objects)
	for key := range objects {
		for i := range key {
			if key[i] == '/' {
				want[key[:i+1]] = ""
				delete(want, key[:i])
			}
		}
	}
	return want
}

func expectedCounts(before, after map[string]string) (c Counts) {
	for key, content := range after {
		if strings.HasSuffix(key, "/") {
			continue
		}
		c.Files++
		c.Bytes += uint64(len(content))
		if old, ok := before[key]; !ok {
			c.Added++
		} else if old != content {
			c.Modified++
		}
	}
	for key := range before {
		if _, ok := after[key]; !ok && !strings.HasSuffix(key, "/") {
			c.Removed++
		}
	}
	return c
}

// Each listing is first cut short, as by a kill, and then repeated twice.
func TestDriveFollowsRandomBuckets(t *testing.T) {
	r, drive, cut := rand.New(rand.NewPCG(1, 2)), modelDrive{}, errors.New("cut")
	for range 3000 {
		contents := randomBucket(r)
		objects := objectsOf(contents)
		if r.IntN(2) == 0 {
			if _, err := drive.sync(listing(objects[:r.IntN(len(objects)+1)], cut)); err != cut {
				t.Fatalf("a listing that was cut short: %v", err)
			}
		}
		before, want := drive.contents(), expectedDrive(contents)
		got, err := drive.sync(listing(objects, nil))
		if err != nil || !maps.Equal(drive.contents(), want) || got.Counts != expectedCounts(before, want) {
			t.Fatalf("from %q to the bucket %q: %q, %+v, %v", before, contents, drive.contents(), got, err)
		}
		if again, err := drive.sync(listing(objects, nil)); err != nil || again.changes > 0 {
			t.Fatalf("the unchanged bucket %q: %+v, %v", contents, again, err)
		}
	}
}

func TestFailedListingOfTheDrive(t *testing.T) {
	failure := errors.New("no leader")
	c := comparison{change: func(change meta.ObjectChange) error { return fmt.Errorf("changed %s", change.Path) }}
	for _, entries := range [][]entry{nil, {{sortKey: "a/"}}} {
		if err := c.run(listing(entries, nil), listing[meta.ObjectFile](nil, failure)); err != failure {
			t.Errorf("%v: %v", entries, err)
		}
	}
}
