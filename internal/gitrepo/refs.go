package gitrepo

import (
	"context"
	"path"
	"strings"

	"github.com/go-git/go-git/v5/plumbing"

	"agentdrive/internal/errs"
)

const branchPrefix = "refs/heads/"

// refs maps the names of refs to object names, or to "ref: NAME".
type refs map[string]string

// readRefs returns HEAD, and the packed and loose refs that have one of the prefixes.
func (r *repo) readRefs(ctx context.Context, prefixes ...string) (refs, error) {
	all := refs{}
	if err := r.readRef(ctx, all, r.dir, "HEAD"); err != nil {
		return nil, err
	}
	for _, prefix := range prefixes {
		if err := r.readLooseRefs(ctx, all, strings.TrimSuffix(prefix, "/")); err != nil {
			return nil, err
		}
	}
	packed, err := readFile(ctx, r.fs, path.Join(r.common, "packed-refs")) // last, since git packs a ref before it removes the file
	for line := range strings.Lines(string(packed)) {
		id, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		for _, prefix := range prefixes {
			if strings.HasPrefix(name, prefix) && all[name] == "" {
				all[name] = id
			}
		}
	}
	return all, err
}

func (r *repo) readLooseRefs(ctx context.Context, all refs, name string) error {
	_, entries, err := r.fs.List(ctx, path.Join(r.common, name))
	if errs.Is(err, errs.NotDir) {
		return r.readRef(ctx, all, r.common, name)
	} else if errs.Is(err, errs.NotExist) {
		return nil
	}
	for _, e := range entries {
		switch below := name + "/" + e.Name; {
		case err != nil, strings.HasPrefix(e.Name, "."), strings.HasSuffix(e.Name, ".lock"):
		case e.isDir():
			err = r.readLooseRefs(ctx, all, below)
		default:
			err = r.readRef(ctx, all, r.common, below)
		}
	}
	return err
}

func (r *repo) readRef(ctx context.Context, all refs, dir, name string) error {
	data, err := readFile(ctx, r.fs, path.Join(dir, name))
	if data != nil {
		all[name] = strings.TrimSpace(string(data[:min(len(data), 4096)]))
	}
	return err
}

// resolve returns the zero ID for a branch without commits, and false for a damaged ref.
func (all refs) resolve(name string) (ID, bool) {
	for range 5 { // as in git
		value, exists := all[name]
		target, isSymbolic := strings.CutPrefix(value, "ref:")
		if !isSymbolic {
			return plumbing.NewHash(value), !exists || plumbing.IsHash(value)
		}
		name = strings.TrimSpace(target)
	}
	return ID{}, false
}

// walk calls visit for each commit that can be reached from the given commits, until visit returns false for
// all that are left. visit gets the ID before the commit is read. The history ends at a missing commit.
func (r *repo) walk(ctx context.Context, from []ID, visit func(ID) bool) error {
	seen := map[ID]bool{{}: true}
	for queue := from[:len(from):len(from)]; len(queue) > 0; queue = queue[1:] {
		if id := queue[0]; !seen[id] {
			seen[id] = true
			if !visit(id) {
				continue
			}
			c, err := r.commit(ctx, id)
			if err != nil {
				return err
			}
			queue = append(queue, c.parents...)
		}
	}
	return nil
}
