package transfer

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func (f *fixture) shell(script string) string {
	f.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "XDG_CONFIG_HOME=/nonexistent", "LC_ALL=C")
	out, err := cmd.CombinedOutput()
	if err != nil {
		f.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

func gitignore(f *fixture) {
	need.Programs(f.T, "git")
	for i, c := range []struct{ init, then string }{
		{"", "git update-index --index-version 4"},
		{"", "git update-index --split-index; git rm -q --cached tracked.log"},
		{"--object-format=sha256", "git config core.ignorecase true"},
		{"--separate-git-dir ../elsewhere", ""},
	} {
		f.shell(`rm -rf p; mkdir -p p/sub/deep p/build/in p/logs; cd p; git init -q --template= ` + c.init + `
			touch .env a.log B.LOG keep.log tracked.log private top sub/top sub/.env sub/a.log sub/deep/b.log sub/deep/x build/keep.log build/in/t build/in/u n1 nx
			printf '%s\n' .env '*.log' '!keep.log' /top build/ HEAD 'n[[:digit:]]' >.gitignore; printf '!a.log\r\ndeep/x\r\n' >sub/.gitignore
			mkdir -p stray/.git/hooks moved; echo gitdir: ../gone >moved/.git; touch stray/.env stray/f moved/.env moved/f
			info=$(git rev-parse --git-path info); mkdir $info; echo private >$info/exclude; git add -f tracked.log build/in/t
			` + c.then)
		for _, dir := range []string{"", "/sub", "/build", "/stray"} {
			want := f.shell("cd p" + dir + "; git ls-files -co --exclude-standard | sort")
			const list = "cd out; find . -name .git -prune -o -type f -print | cut -c3- | sort; rm -rf ../out"
			f.cp(&Job{Gitignore: true, From: Local{}, To: Local{}}, "p"+dir+" out")
			f.equal(f.shell(list), want)
			if c.then != "" {
				f.cp(&Job{}, fmt.Sprint("p /", i))
				f.cp(&Job{Gitignore: true}, fmt.Sprint("/", i, dir, " out"))
				f.equal(f.shell(list), want)
			}
		}
	}
	f.write("q/.git/HEAD=1 q/.gitignore=[Hdx]* q/x=1 q/dist/f=1 q/mine=1 q/nested/.git/HEAD=1 q/nested/x=1")
	f.cp(&Job{Gitignore: true, GlobalIgnore: "mine"}, "q /q")
	f.equal(f.remote("/q"), ".git/HEAD=1 .gitignore=[Hdx]* nested/.git/HEAD=1 nested/x=1")
	j := &Job{Gitignore: true}
	f.equal(f.cp(j, "q/x q/dist q/mine /named"), "copy mine")
	f.warns(j, `"q/x" (and 1 more) is ignored`)
	_, err := f.copy(&Job{Gitignore: true}, "q/dist /dist")
	f.fails(err, errs.Usage)
	for _, damaged := range []string{"q/.gitignore=x\x00", "q/.gitignore=x q/.git/index=damaged"} {
		f.write(damaged)
		_, err = f.copy(&Job{Gitignore: true}, "q /q")
		f.fails(err, errs.Invalid)
	}
}

func gitignoreWithDelete(f *fixture) {
	f.fill(".gitignore=*.log f=1")
	f.write("out/.gitignore=.env out/.env=1 out/extra=1 out/gone/a.log=1 out/gone/.env=1 out/gone/f=1")
	f.equal(f.cp(&Job{Gitignore: true, Delete: true}, "/ out"), "copy .gitignore, copy f, delete extra, delete gone/f")
}

func (f *fixture) warns(j *Job, starts ...string) {
	f.Helper()
	if got := j.Warnings(); !slices.EqualFunc(got, starts, strings.HasPrefix) {
		f.Errorf("got the warnings %q, want %q", got, starts)
	}
}

func followedLinks(f *fixture) {
	f.write("hub/blobs/1=w hub/main/model>../blobs/1 hub/main/dir>../blobs hub/main/dangling>none hub/main/self>self hub/main/d/loop>.. hub/main/d/f>../model")
	j := &Job{}
	f.cp(j, "hub /hub")
	f.warns(j)
	j = &Job{Exclude: f.patterns("dir")}
	f.cp(j, "hub/main /links")
	f.warns(j, `"model" is a symbolic link that leads out`)
	f.fill("up/dangling/kept=1")
	f.write("down/dangling/kept=1")
	for _, args := range []string{"hub/main /up", "/hub/main down"} {
		changes, _ := f.copy(&Job{FollowLinks: true, Delete: true}, args)
		f.equal(changes, "copy d/, copy d/f, copy dir/, copy dir/1, copy model, failed d/loop, failed dangling, failed self")
	}
	f.equal(f.remote("/up"), "d/f=w dangling/kept=1 dir/1=w model=w")
	f.equal(f.local("down"), f.remote("/up"))
	f.cp(&Job{FollowLinks: true}, "/hub/main/model one/")
	f.equal(f.local("one"), "model=w")
}

func macWarnings(f *fixture) {
	f.write("p/.git/config=ignorecase=true p/config=ignorecase=true p/cafe\u0301=1 p/th\u00e9=1")
	up, down := &Job{}, &Job{}
	f.cp(up, "p /p")
	f.warns(up, "\"cafe\u0301\" has decomposed", `".git/config" has git's settings`)
	f.cp(down, "/p out")
	f.warns(down)
}

func dataDirectories(f *fixture) {
	const cluster = "data/cluster.json=1 data/cluster.key=1 data/metaserver-1/FORMAT=1"
	const project = "k8s/cluster.json=1 k8s/cluster.key=1 main=1"
	f.write("p/" + strings.ReplaceAll(cluster+" "+project, " ", " p/"))
	j := &Job{}
	f.cp(j, "p /whole")
	f.equal(f.remote("/whole"), project)
	f.warns(j, `"data" belongs to a data directory`)
	j = &Job{}
	f.cp(j, "p/data p/k8s p/main /named") // as from the shell's *
	f.equal(f.remote("/named"), project)
	f.warns(j, `"p/data" belongs to a data directory`)
	_, err := f.copy(&Job{}, "p/data /alone")
	f.fails(err, errs.Usage)

	for _, dir := range []string{"absent", "present"} { // in the source of a mirror
		j = &Job{Delete: true}
		f.cp(j, "/whole p")
		f.equal(dir+": "+f.local("p/data"), dir+": "+strings.ReplaceAll(cluster, "data/", ""))
		f.warns(j, `"data" is a data directory of Agent Drive, so nothing in it was deleted`)
		f.write("empty/data/")
		f.cp(&Job{}, "empty /whole")
	}

	f.cp(&Job{DataDirs: true}, "p /all")
	f.equal(f.remote("/all"), cluster+" "+project)
	f.cp(&Job{}, "/all out")
	f.equal(f.local("out"), project)

	f.write("p/data/logs/up.log=1 links/dir>../p/data/logs links/file>../p/data/cluster.key links/main>../p/main")
	for _, args := range []string{"p/data/cluster.key p/data/logs /x", "links/file /x", "links/dir/ /x", "/whole p/data/logs", "/whole/main links/file", "/whole links/dir/new/dir"} {
		_, err = f.copy(&Job{}, args)
		f.fails(err, errs.Usage)
	}
	for link, other := range map[string]string{"dir": "file", "file": "dir"} {
		j = &Job{FollowLinks: true, Exclude: f.patterns(other)}
		f.cp(j, "links /followed")
		f.equal(f.remote("/followed"), "main=1")
		f.warns(j, `"`+link+`" belongs to a data directory`)
	}

	before := f.local("p/data")
	f.write("q/data/cluster.key=other q/data/logs/train.log=1 q/main=1")
	f.cp(&Job{}, "q /q")
	for _, args := range []string{"/q p", "/q/data /q/main p"} {
		for _, deletes := range []bool{false, true} {
			f.cp(&Job{Delete: deletes}, args)
			f.equal(f.local("p/data"), before)
		}
	}
}
