package pathfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// maxLinks bounds the symbolic links that one link may lead through, as on Linux.
const maxLinks = 40

// Clean checks a path that comes from a request, and makes it absolute.
func Clean(name string) (string, error) {
	if len(name) > meta.MaxPath || strings.Contains(name, "\x00") || slices.Contains(strings.Split(name, "/"), "..") {
		return "", errs.E("", errs.Invalid, `a path must have at most 4096 bytes, no NUL and no ".."`, nil)
	}
	_, err := split(name)
	return path.Clean("/" + name), err
}

// split returns the names in a path.
func split(name string) ([]string, error) {
	names := slices.DeleteFunc(strings.Split(name, "/"), func(name string) bool { return name == "" || name == "." })
	for _, name := range names {
		if err := rules.CheckName(name); err != nil {
			return nil, err
		}
	}
	return names, nil
}

// Place is a name in an existing directory. The name may be free.
type Place struct {
	Dir  meta.Attr
	Name string
	Path string // for messages; the default is Name
}

// placeIn is for a directory whose attributes do not matter.
func placeIn(dir meta.Ino, name string) Place { return Place{Dir: meta.Attr{Ino: dir}, Name: name} }

func (p Place) path() string { return cmp.Or(p.Path, p.Name) }

// explain puts the path into an error that is about it.
func (p Place) explain(err error) error {
	kind := errs.KindOf(err)
	if state, ok := states[kind]; ok {
		return errs.E("", kind, fmt.Sprintf("%.300q %s", p.path(), state), nil)
	}
	return err
}

var states = map[errs.Kind]string{
	errs.NotExist: "does not exist", errs.Exist: "already exists", errs.NotEmpty: "is a directory that is not empty",
	errs.IsDir: "is a directory", errs.NotDir: "is not a directory",
}

// IsGone reports whether an error means that a name or an inode has been removed.
func IsGone(err error) bool { return errs.Is(err, errs.NotExist) || errs.Is(err, errs.Stale) }

// At returns the file that has a name now. It does not follow a symbolic link.
func (t *Tree) At(ctx context.Context, p Place) (meta.Attr, error) {
	a, err := t.Lookup(ctx, p.Dir.Ino, p.Name)
	return a, p.explain(err)
}

// Resolve finds a path. It fails with errs.Invalid for "..", and with errs.NotDir if the path leads
// through a file, or through a symbolic link that is not followed.
func (t *Tree) Resolve(ctx context.Context, name string) (meta.Attr, error) {
	names, err := split(name)
	if err != nil {
		return meta.Attr{}, err
	}
	chain, err := t.Walk(ctx, t.client.Root(), names)
	if err != nil {
		return meta.Attr{}, err
	} else if len(chain) == 1 { // the session has the root's attributes only as they were at its start
		return t.Stat(ctx, chain[0].Ino)
	}
	return chain.Last(), nil
}

// MkdirAll finds a directory, and creates it and its parents if they are missing.
func (t *Tree) MkdirAll(ctx context.Context, name string) (meta.Attr, error) {
	dir, err := t.resolveDir(ctx, name)
	if !errs.Is(err, errs.NotExist) {
		return dir, err
	}
	if dir, err = t.Resolve(ctx, "/"); err != nil {
		return dir, err
	}
	names, _ := split(name) // resolveDir has checked it
	return t.MakeDirs(ctx, dir, names)
}

func (t *Tree) resolveDir(ctx context.Context, name string) (meta.Attr, error) {
	dir, err := t.Resolve(ctx, name)
	if err != nil {
		return dir, err
	}
	return dir, t.CheckType(ctx, name, dir, meta.ModeDir)
}

// Place finds the directory that has the last name of a path.
func (t *Tree) Place(ctx context.Context, name string) (Place, error) {
	return t.place(ctx, name, t.resolveDir)
}

// NewPlace is Place for a path that is about to be written. It creates the missing parent directories.
func (t *Tree) NewPlace(ctx context.Context, name string) (Place, error) {
	if t.NoParents {
		return t.Place(ctx, name)
	}
	return t.place(ctx, name, t.MkdirAll)
}

func (t *Tree) place(ctx context.Context, name string, findDir func(context.Context, string) (meta.Attr, error)) (p Place, _ error) {
	names, err := split(name)
	if err != nil {
		return p, err
	} else if len(names) == 0 {
		return p, errs.E("", errs.Invalid, "the path must name something below /", nil)
	}
	p.Name, p.Path = names[len(names)-1], "/"+strings.Join(names, "/")
	p.Dir, err = findDir(ctx, path.Dir(p.Path))
	return p, err
}

// Find is Place and At.
func (t *Tree) Find(ctx context.Context, name string) (p Place, a meta.Attr, err error) {
	if p, err = t.Place(ctx, name); err == nil {
		a, err = t.At(ctx, p)
	}
	return p, a, err
}

// FindTarget is Find, but for a symbolic link it returns the place of the file that the link leads to. Replacing
// the file at that place keeps the link. For a link to a directory, the place is still that of the link.
func (t *Tree) FindTarget(ctx context.Context, name string) (Place, meta.Attr, error) {
	p, a, err := t.Find(ctx, name)
	if err != nil || !IsLink(a) {
		return p, a, err
	}
	dirs, _ := split(path.Dir(p.Path)) // Find has checked them
	chain, err := t.Walk(ctx, t.client.Root(), dirs)
	if err != nil {
		return p, a, err
	}
	chain, found, err := t.follow(ctx, append(chain, a))
	if errs.Is(err, errs.NotExist) {
		return p, a, t.brokenLink(ctx, p.Path, a)
	} else if err == nil && !chain[len(chain)-1].IsDir() {
		p.Dir, p.Name = chain[len(chain)-2], found
	}
	return p, chain.Last(), err
}

// ErrBrokenLink is the cause of an errs.NotExist for a path whose symbolic link cannot be followed.
// Unlike a missing name, such a path cannot be created.
var ErrBrokenLink = errors.New("broken symbolic link")

func (t *Tree) brokenLink(ctx context.Context, name string, link meta.Attr) error {
	target, err := t.Readlink(ctx, link.Ino)
	if err != nil {
		return err
	}
	return errs.E("", errs.NotExist, fmt.Sprintf("%.300q is a symbolic link to %.300q, which is missing, absolute or outside the root", name, target), ErrBrokenLink)
}

// Chain is the session's root, followed by the inodes along a path.
type Chain []meta.Attr

// Last returns the inode at the end of the path.
func (c Chain) Last() meta.Attr { return c[len(c)-1] }

// Walk looks up the names of a path, from the session's root on. After an error, the chain has the
// part of the path that exists.
func (t *Tree) Walk(ctx context.Context, root meta.Attr, names []string) (Chain, error) {
	return t.walk(ctx, root, names, t.At)
}

// MakeDirs is Walk for a directory, and creates the missing ones.
func (t *Tree) MakeDirs(ctx context.Context, root meta.Attr, names []string) (meta.Attr, error) {
	create := t.MakeParent
	if create == nil {
		create = func(ctx context.Context, p Place) (meta.Attr, error) {
			return t.Mkdir(ctx, p, ModeIn(p.Dir, t.DirMode))
		}
	}
	chain, err := t.walk(ctx, root, names, func(ctx context.Context, p Place) (meta.Attr, error) {
		return t.findOrCreate(ctx, p, create)
	})
	if err != nil {
		return meta.Attr{}, err
	}
	return chain.Last(), t.CheckType(ctx, "/"+strings.Join(names, "/"), chain.Last(), meta.ModeDir)
}

// step returns the inode at one place along a path.
type step = func(context.Context, Place) (meta.Attr, error)

func (t *Tree) walk(ctx context.Context, root meta.Attr, names []string, next step) (Chain, error) {
	chain, whole, walked := Chain{root}, "/"+strings.Join(names, "/"), 0
	for _, name := range names {
		dir := chain.Last()
		if !dir.IsDir() {
			return chain, errs.E("", errs.NotDir, fmt.Sprintf("%.300q leads through a file or symbolic link, not a directory", whole), nil)
		}
		walked += 1 + len(name)
		a, err := next(ctx, Place{dir, name, whole[:walked]})
		if err == nil {
			chain = append(chain, a)
		}
		if t.FollowLinks && IsLink(a) {
			if chain, err = t.Follow(ctx, chain); errs.Is(err, errs.NotExist) {
				return chain, t.brokenLink(ctx, whole[:walked], a)
			}
		}
		if IsGone(err) && !t.client.Over() { // errs.Stale if the directory has just been removed
			return chain, Place{Path: whole}.explain(errNowhere)
		} else if err != nil {
			return chain, err
		}
	}
	return chain, nil
}

var errNowhere = errs.E("", errs.NotExist, "", nil)

// Follow returns the chain of the file that the symbolic link at the end of chain leads to. It fails with
// errs.NotExist for a link that leads out of the session's root, and for an absolute link, because
// that depends on where a mount has the drive.
func (t *Tree) Follow(ctx context.Context, link Chain) (Chain, error) {
	chain, _, err := t.follow(ctx, link)
	return chain, err
}

// follow also returns the last name that it has looked up. Unless the chain ends in a directory, that is the name of its end.
func (t *Tree) follow(ctx context.Context, link Chain) (_ Chain, found string, _ error) {
	// Nothing is looked up above the root. The only way back from there is along the root's own
	// path, so above counts how many of that path's names are still to come.
	root, above := strings.FieldsFunc(t.Subtree, func(c rune) bool { return c == '/' }), 0
	chain := slices.Clone(link)
	var names []string
	for links := 0; ; {
		last := chain.Last()
		if IsLink(last) {
			target, err := t.Readlink(ctx, last.Ino)
			if err != nil {
				return link, "", err
			}
			if links++; links > maxLinks || strings.HasPrefix(target, "/") {
				return link, "", errNowhere
			}
			chain, names = chain[:len(chain)-1], append(strings.Split(target, "/"), names...)
			continue
		}
		if len(names) == 0 && above == 0 {
			return chain, found, nil
		} else if len(names) == 0 || !last.IsDir() {
			return link, "", errNowhere
		}
		name := names[0]
		switch names = names[1:]; {
		case name == "" || name == ".":
		case name == ".." && len(chain) > 1:
			chain = chain[:len(chain)-1]
		case name == ".." && above < len(root):
			above++
		case above > 0 && name == root[len(root)-above]:
			above--
		case above > 0 || rules.CheckName(name) != nil:
			return link, "", errNowhere
		default:
			next, err := t.Lookup(ctx, last.Ino, name)
			if err != nil {
				return link, "", err
			}
			chain, found = append(chain, next), name
		}
	}
}
