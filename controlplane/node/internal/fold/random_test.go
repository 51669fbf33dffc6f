//go:build linux

package fold

import (
	"context"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
)

var seeds = flag.Int("fold.seeds", testsize.Of(4, 100), "the number of seeds of TestRandomCommits")

// changer makes random changes in a mount. Many of them fail, for example because a name is taken.
type changer struct {
	*fixture
	r        *rand.Rand
	dir      string
	mappings [][]byte
}

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// existing returns a path whose type is accepted. If there is none, it returns a path that does not exist.
func (c *changer) existing(accept func(fs.FileMode) bool) string {
	var paths []string
	c.ok(filepath.WalkDir(c.dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && path != c.dir && e.Name() != gitignoreName && accept(e.Type()) {
			paths = append(paths, path)
		}
		return err
	}))
	if paths == nil {
		return c.dir + "/none"
	}
	return pick(c.r, paths...)
}

func (c *changer) anyPath() string { return c.existing(func(fs.FileMode) bool { return true }) }

func (c *changer) regular() string { return c.existing(fs.FileMode.IsRegular) }

func (c *changer) regularOrDir() string {
	return c.existing(func(m fs.FileMode) bool { return m.IsRegular() || m.IsDir() })
}

func (c *changer) newPath() string {
	dir := c.existing(fs.FileMode.IsDir)
	if c.r.IntN(4) == 0 || dir == c.dir+"/none" {
		dir = c.dir
	}
	return dir + "/" + pick(c.r, "a", "b", "c", "d", "e", "f", "ignored", "excluded")
}

func (c *changer) bytes(n int) []byte {
	data := make([]byte, n)
	for i := range data {
		data[i] = byte(c.r.Uint32())
	}
	return data
}

func (c *changer) size() int { return c.r.IntN(pick(c.r, 10, 10, 5000, 5000, 100_000, 1_500_000)) }

func (c *changer) edit(path string, flags int, change func(*os.File) error) error {
	file, err := openFile(path, os.O_RDWR|flags)
	if err != nil {
		return err
	}
	defer file.Close()
	c.Logf("  %s", path[len(c.dir):])
	return change(file)
}

func (c *changer) writeSomewhere(file *os.File) error {
	_, err := file.WriteAt(c.bytes(c.size()/8), int64(c.size()))
	return err
}

func (c *changer) rewriteKeepingTime(file *os.File) error {
	info, err := file.Stat()
	c.ok(err)
	_, err = file.WriteAt(c.bytes(int(min(info.Size(), 9))), 0)
	c.ok(err)
	return os.Chtimes(file.Name(), info.ModTime(), info.ModTime())
}

func (c *changer) mapFile(file *os.File) error {
	_, err := file.WriteAt([]byte{1}, 0)
	c.ok(err)
	mapping, err := unix.Mmap(int(file.Fd()), 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	c.mappings = append(c.mappings, mapping)
	return err
}

func (c *changer) unmap() {
	for _, m := range c.mappings {
		c.ok(unix.Munmap(m))
	}
	c.mappings = nil
}

// one and two log the paths of a change, and make it.
func (c *changer) one(path string, change func(string) error) error {
	c.Logf("  %s", path[len(c.dir):])
	return change(path)
}

func (c *changer) two(a, b string, change func(a, b string) error) error {
	c.Logf("  %s %s", a[len(c.dir):], b[len(c.dir):])
	return change(a, b)
}

func (c *changer) changes() map[string]func() error {
	create := func(p string) error { return c.edit(p, os.O_CREATE|os.O_EXCL, c.writeSomewhere) }
	mkdir := func(p string) error { return os.Mkdir(p, 0o755) }
	return map[string]func() error{
		"create":  func() error { return create(c.newPath()) },
		"mkdir":   func() error { return c.one(c.newPath(), mkdir) },
		"symlink": func() error { return os.Symlink(pick(c.r, "/", "..", "a", "b"), c.newPath()) },
		"fifo":    func() error { return unix.Mkfifo(c.newPath(), 0o600) },
		"link":    func() error { return c.two(c.anyPath(), c.newPath(), os.Link) },
		"write":   func() error { return c.edit(c.regular(), 0, c.writeSomewhere) },
		"rewrite": func() error { return c.edit(c.regular(), 0, c.rewriteKeepingTime) },
		"truncate": func() error { // a mapped byte must stay within the file
			return c.one(c.regular(), func(p string) error { return os.Truncate(p, int64(c.size()+min(len(c.mappings), 1))) })
		},
		"punch": func() error {
			return c.edit(c.regular(), 0, func(f *os.File) error {
				return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(c.size()/4), int64(c.size()+1))
			})
		},
		"rename":  func() error { return c.two(c.anyPath(), c.newPath(), unix.Rename) },
		"move":    func() error { return c.two(c.existing(fs.FileMode.IsDir), c.newPath(), unix.Rename) },
		"clobber": func() error { return c.two(c.anyPath(), c.anyPath(), unix.Rename) },
		"swap": func() error {
			return c.two(c.anyPath(), c.anyPath(), func(a, b string) error {
				return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
			})
		},
		"remove": func() error { return c.one(c.anyPath(), os.Remove) },
		"replace": func() error {
			return c.one(c.anyPath(), func(p string) error {
				c.ok(os.RemoveAll(p))
				return pick(c.r, create, mkdir)(p)
			})
		},
		"chmod": func() error {
			return c.one(c.regularOrDir(), func(p string) error { return unix.Chmod(p, c.r.Uint32N(0o10000)) })
		},
		"chown": func() error {
			return c.one(c.anyPath(), func(p string) error { return os.Lchown(p, c.r.IntN(3), c.r.IntN(3)) })
		},
		"xattr": func() error {
			return c.one(c.regularOrDir(), func(p string) error { return unix.Setxattr(p, pick(c.r, "user.a", "user.b"), c.bytes(c.r.IntN(3)), 0) })
		},
		"unset": func() error {
			return c.one(c.regularOrDir(), func(p string) error { return unix.Removexattr(p, "user.a") })
		},
		"acl": func() error { // u::rw-, u:7:r--, g::r--, m::rw-, o::---
			const acl = "\x02\x00\x00\x00\x01\x00\x06\x00\xff\xff\xff\xff\x02\x00\x04\x00\x07\x00\x00\x00" +
				"\x04\x00\x04\x00\xff\xff\xff\xff\x10\x00\x06\x00\xff\xff\xff\xff\x20\x00\x00\x00\xff\xff\xff\xff"
			name := pick(c.r, "system.posix_acl_access", "system.posix_acl_default")
			return c.one(c.regularOrDir(), func(p string) error { return unix.Setxattr(p, name, []byte(acl), 0) })
		},
	}
}

// change makes n changes of the given kinds, or of all kinds.
func (c *changer) change(n int, kinds ...string) {
	changes := c.changes()
	if kinds == nil {
		kinds = append(slices.Sorted(maps.Keys(changes)), "create", "create", "mkdir")
	}
	for range n {
		kind := pick(c.r, kinds...)
		c.Logf("%s: %v", kind, changes[kind]())
	}
}

// countdown is a context that ends when it has been asked often enough.
type countdown struct {
	context.Context
	cancel func()
	left   atomic.Int64
}

func (c *countdown) Err() error {
	if c.left.Add(-1) < 0 {
		c.cancel()
	}
	return c.Context.Err()
}

func (c *changer) filters() meta.MergeOptions {
	switch c.r.IntN(7) {
	case 0, 1:
		return meta.MergeOptions{Gitignore: true}
	case 2:
		return meta.MergeOptions{Gitignore: true, Exclude: []string{"excluded"}}
	case 3:
		if name := pick(c.r, "/a", "/b", "/c"); c.read(c.dir)[name].mode != 0 {
			return meta.MergeOptions{Path: meta.RawPath(c.job.Root + name)}
		}
	}
	return meta.MergeOptions{}
}

// disturb does what can happen between two commits.
func (c *changer) disturb() {
	switch c.r.IntN(8) {
	case 0, 1, 2:
		ctx := new(countdown)
		ctx.Context, ctx.cancel = context.WithCancel(c.Context())
		defer ctx.cancel()
		ctx.left.Store(c.r.Int64N(pick[int64](c.r, 30, 100, 300)))
		o := c.filters()
		_, err := c.fold(ctx, o)
		c.Logf("fold with %+v: %v", o, err)
		if ctx.Context.Err() == nil {
			c.ok(err)
		}
		if c.r.IntN(2) == 0 {
			c.ok(c.job.Stage.Close(c.Context()))
			c.job.Stage = c.open("stage")
		}
	case 3:
		c.Log("remount")
		c.unmap()
		c.ok(unix.Unmount(c.dir, 0))
		_, err := c.fold(c.Context(), c.filters())
		c.mountOverlay()
		c.ok(err)
	case 4:
		c.Log("lose the stamps")
		c.ok(os.RemoveAll(c.job.Layer + "/stamps"))
	case 5:
		c.Logf("map: %v", c.edit(c.regular(), 0, c.mapFile))
	}
}

// leavesOut reports whether the filters leave out a path.
func (c *changer) leavesOut(o meta.MergeOptions, path string) bool {
	if o.Path != "" {
		return !within(c.job.Root+path, string(o.Path))
	}
	return o.Gitignore && strings.Contains(path+"/", "/ignored/") || o.Exclude != nil && strings.Contains(path+"/", "/excluded/")
}

// checkFiltered allows hard links to be split, and what is left out to move with its directory.
func (c *changer) checkFiltered(o meta.MergeOptions, before, after map[string]state) {
	unlinked := func(tree map[string]state) map[string]state {
		taken := map[string]state{}
		for path, s := range tree {
			s.firstName = ""
			if !c.leavesOut(o, path) {
				taken[path] = s
			}
		}
		return taken
	}
	shown := c.read(c.dir)
	c.wantEqual(unlinked(after), unlinked(shown))
	earlier := map[state]bool{}
	timeless := func(s state) state {
		s.firstName, s.mtime = "", 0
		return s
	}
	for _, s := range before {
		earlier[timeless(s)] = true
	}
	for path, s := range after {
		if c.leavesOut(o, path) && path != "" && !earlier[timeless(s)] {
			c.Fatalf("%q was not left out: %+v", path, s)
		}
	}
	for path, s := range before {
		parent := filepath.Dir(path)
		if c.leavesOut(o, path) && path != "" && (o.Path != "" || parent == "/") && timeless(after[path]) != timeless(s) {
			c.Fatalf("%q is %+v, but was %+v", path, after[path], s)
		}
	}
}

func TestRandomCommits(t *testing.T) {
	t.Parallel()
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			c := &changer{r: rand.New(rand.NewPCG(uint64(seed), 0))}
			newFixture(t, pick(c.r, "", "/sub/tree"), func(f *fixture, dir string) {
				c.fixture, c.dir = f, dir
				f.write(dir, gitignoreName, "ignored\n")
				c.change(15, "mkdir")
				c.change(50, "create", "create", "create", "link", "link", "symlink", "fifo", "xattr", "chown", "acl")
			})
			c.dir = c.overlay
			defer c.unmap()
			before := c.readDrive("fork")
			for range 12 {
				for range 3 {
					c.change(c.r.IntN(6))
					c.disturb()
					for _, m := range c.mappings {
						m[0]++
					}
				}
				o := c.filters()
				c.Logf("commit with %+v", o)
				c.commit(o)
				after := c.readDrive("fork")
				if o.NeedsV4() {
					c.checkFiltered(o, before, after)
				} else {
					c.wantEqual(after, c.read(c.dir))
				}
				before = after
			}
			c.commit(meta.MergeOptions{})
			c.wantCommitted()
			c.wantEqual(c.readDrive("stage"), c.read(c.dir))
		})
	}
}
