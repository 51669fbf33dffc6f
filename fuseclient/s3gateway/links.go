package s3gateway

import (
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// maxLinks bounds the symbolic links in one resolution, as on Linux.
const maxLinks = 40

func isLink(a meta.Attr) bool { return a.Mode&meta.ModeType == meta.ModeSymlink }

// follow resolves the symbolic link at the end of a result of descend. It fails with errs.NotExist
// for one that leads out of the bucket, or is absolute: where a mount has the drive is not known.
func (b *bucket) follow(chain []meta.Attr) (meta.Attr, error) {
	nowhere := errs.E("", errs.NotExist, "", nil)
	// Above the root nothing is looked up. The only way back is along the root's own path.
	root, above := strings.FieldsFunc(b.claims.Path, func(c rune) bool { return c == '/' }), 0
	chain = slices.Clone(chain)
	var names []string
	for links := 0; ; {
		last := chain[len(chain)-1]
		if isLink(last) {
			target, err := b.Readlink(b.ctx, last.Ino)
			if err != nil {
				return last, err
			}
			if links++; links > maxLinks || strings.HasPrefix(target, "/") {
				return last, nowhere
			}
			chain, names = chain[:len(chain)-1], append(strings.Split(target, "/"), names...)
			continue
		}
		if len(names) == 0 {
			return last, nil
		}
		name := names[0]
		switch names = names[1:]; {
		case !last.IsDir():
			return last, nowhere
		case name == "" || name == ".":
		case name == ".." && len(chain) > 1:
			chain = chain[:len(chain)-1]
		case name == ".." && above < len(root):
			above++
		case above > 0 && name == root[len(root)-above]:
			above--
		case above > 0 || name == ".." || rules.CheckName(name) != nil:
			return last, nowhere
		default:
			next, err := b.Lookup(b.ctx, last.Ino, name)
			if err != nil {
				return last, err
			}
			chain = append(chain, next)
		}
	}
}
