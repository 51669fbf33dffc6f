package planner

import (
	"path"
	"path/filepath"
	"strings"
)

// relinkWorktrees makes the link of each worktree that theirs has added relative. Git writes an absolute
// path, which leads into the source's mount. Commits in our copy of the worktree would go to that drive.
//
// For example, a fork that is mounted at /mnt/try has run "git worktree add wt". The file /wt/.git says
// "gitdir: /mnt/try/.git/worktrees/wt", and /.git/worktrees/wt/gitdir says "/mnt/try/wt/.git". We do not
// know the mount point, but the two paths give the way from one to the other: "../.git/worktrees/wt".
func (u *unitMerger) relinkWorktrees(ours, theirs gitDir) {
	in := u.in
	readPath := func(f *File) string {
		data, _ := in.options.Contents.bytes(in.theirs, f)
		return strings.TrimSpace(strings.TrimPrefix(string(data), "gitdir:"))
	}
	for _, name := range theirs.List("worktrees") {
		link := readPath(theirs.file("worktrees/" + name + "/gitdir"))
		if ours.file("worktrees/"+name) != nil || !path.IsAbs(link) {
			continue
		}
		for i, char := range link {
			if char != '/' {
				continue
			}
			f := newPathCache(in.theirs).resolve(link[i:])
			target := readPath(f)
			relative, err := filepath.Rel(path.Dir(link), target)
			if err == nil && strings.HasSuffix(target, "/worktrees/"+name) && newPathCache(in.ours).resolve(link[i:]) == nil {
				u.writeFile(link[i:], []byte("gitdir: "+relative+"\n"), f)
				break
			}
		}
	}
}

// linkedRepository returns the git directory of their submodule or linked worktree at topPath, or "".
// For a linked worktree, it also returns "worktrees/NAME".
func linkedRepository(in *input, topPath string, top *File) (gitPath, worktree string) {
	data, _ := in.options.Contents.bytes(in.theirs, in.theirs.find(top, ".git"))
	link, ok := strings.CutPrefix(strings.TrimSpace(string(data)), "gitdir: ")
	if !ok {
		return "", ""
	}
	if !path.IsAbs(link) {
		link = path.Join("/", topPath, link)
	}
	files := newPathCache(in.theirs)
	for i, char := range link { // an absolute link starts with an unknown mount point
		if char != '/' || files.resolve(link[i:]+"/HEAD") == nil {
			continue
		}
		if repository, isWorktree := strings.CutSuffix(path.Dir(link[i:]), "/worktrees"); isWorktree {
			return repository, "worktrees/" + path.Base(link)
		}
		return link[i:], ""
	}
	return "", ""
}
