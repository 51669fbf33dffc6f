package tree

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// treePage is how many entries a ListTree lists of one directory.
const treePage = 1024

// listTree executes ListTree. It stops when the budget is spent, when the maps and link targets
// fill a reply, and after a page that ends before its directory does.
func (s Space) listTree(v kv.View, x *meta.ListTree) (meta.Result, error) {
	res := &meta.TreeResult{HasFileIDs: x.FileIDs}
	var ids *fileIDs
	if x.FileIDs {
		var err error
		if ids, err = s.newFileIDs(v); err != nil {
			return nil, err
		}
	}
	budget, bytes := int(min(x.Budget, meta.MaxTreeCost)), 0
	for _, top := range x.Dirs {
		queue := []meta.Attr{{Ino: top.Ino}}
		for cookie := top.Cookie; len(queue) > 0; queue, cookie = queue[1:], 0 {
			if queue[0].Size > uint64(budget) {
				continue // a large directory below top is left until somebody uses it
			}
			page, err := s.treePage(v, &meta.ListDir{Dir: queue[0].Ino, Cookie: cookie, Limit: treePage, Maps: x.Maps}, ids)
			if err != nil && len(res.Pages) == 0 {
				return nil, err
			} else if err != nil {
				continue // reported to whoever lists that directory
			}
			res.Pages = append(res.Pages, page)
			budget--
			for i := range page.Page.Entries {
				a := &page.Page.Entries[i].Attr
				budget -= meta.EntryCost(a, x.Maps)
				if top.Descend && a.IsDir() {
					queue = append(queue, *a)
				}
			}
			if bytes += contentBytes(&page); budget <= 0 || bytes >= listMapBytes || !page.Page.EOF {
				return res, nil
			}
		}
	}
	return res, nil
}

// treePage lists one page with the targets of its symbolic links.
func (s Space) treePage(v kv.View, x *meta.ListDir, ids *fileIDs) (meta.TreePage, error) {
	list, err := s.listDir(v, x, ids)
	listed := ids.take()
	if err != nil {
		return meta.TreePage{}, err
	}
	page := meta.TreePage{Dir: x.Dir, Cookie: x.Cookie, ListResult: *list.(*meta.ListResult)}
	if ids != nil {
		page.FileIDs = listed[:len(page.Page.Entries)] // large maps shorten a page
	}
	bytes := 0
	for i := range page.Page.Entries {
		a := &page.Page.Entries[i].Attr
		if a.Mode&meta.ModeType != meta.ModeSymlink || bytes >= listMapBytes {
			continue
		}
		if n, err := s.inode(v, a.Ino); err == nil {
			page.Links = append(page.Links, meta.LinkTarget{Ino: a.Ino, Target: []byte(n.Target)})
			bytes += len(n.Target)
		}
	}
	return page, nil
}

// contentBytes estimates the encoded size of a page's maps and link targets.
func contentBytes(p *meta.TreePage) (n int) {
	for i := range p.Maps {
		n += mapBytes(&p.Maps[i])
	}
	for _, l := range p.Links {
		n += len(l.Target)
	}
	return n
}
