package e2e

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// tryShell makes a project whose Python environment and node_modules both lead to its sources by an absolute path.
const tryShell = `set -exo pipefail
says() { local out; out=$(agentdrive "${@:2}" 2>&1); [[ $out == *$1* ]]; }
fails() { local code=0 out; out=$(agentdrive "${@:3}" 2>&1) || code=$?; [[ $code == $1 && $out == *$2* ]]; }
cat /proc/mounts >/tmp/mounts-before # the host may have drives of its own
git config --global user.name Ada; git config --global user.email ada@example.org
mkdir -p ~/shop/{src,lib,node_modules/deep/er} ~/elsewhere; cd ~/shop; git init -q
printf '%s\n' .venv node_modules .env __pycache__ '*.log' >.gitignore; echo secret >.env; echo 1 >node_modules/deep/er/version
echo 'total = 1' >src/cart.py; echo 'exports.total = 1' >lib/index.js; ln -s ~/shop/lib node_modules/cart
/usr/bin/python3 -m venv --without-pip .venv; echo ~/shop/src >"$(echo .venv/lib/*/site-packages)/shop.pth"
cat >check <<'END'
.venv/bin/python -Bc 'import cart; assert cart.total > 0' && grep -q total node_modules/cart/index.js
END
cat >agent <<'END'
#!/bin/sh -e
echo "# $1" >>src/cart.py; ./check; git commit -qam "$1"; echo "$1" >notes
END
chmod +x check agent; git add .; git commit -qm first
`

const tryWithOwnNode = `
: A broken edit fails in the fork, and only there.
fails 1 'M src/cart.py' try sh -c 'echo "total = 0" >src/cart.py; ./check'
./check; test -z "$(git status --porcelain)"
TRY_GUIDE
grep -q 'with a test' notes; test "$(git log --format=%s | grep -c 'total\|cart')" = 1
test "$(git show agentdrive/shop-blue:src/cart.py)" = 'total = 1'
test "$(agentdrive try --list | wc -l)" = 1

: The process is as it would be without try.
test "$(cd src; echo in | agentdrive try sh -c 'pwd; cat - "$0"; id -u; grep -c "Cap[IPEA].*0000000000000000" /proc/self/status' <(echo fd) | xargs)" = "$HOME/shop/src in fd 65534 4"
fails 127 'not found' try nothing; fails 126 'cannot run' try ./.env
fails 6 'already runs' try agentdrive try true
printenv SIGNALS >~/signals.py; /usr/bin/python3 ~/signals.py
test "$(git branch --list 'agentdrive/*' | wc -l)" = 5

: A new fork has every change at home, also one that keeps the size and the time.
tree='find . -path ./.git -prune -o -type f -printf "%p %m " -exec cat {} ";" -o -printf "%p %m %l\n" | sort'
mirrors() { diff <(sh -c "$tree") <(agentdrive try sh -c "$tree"); }
touch -r node_modules/deep/er/version ~/time; echo 2 >node_modules/deep/er/version; touch -r ~/time node_modules/deep/er/version; mirrors
mv node_modules/deep node_modules/other; chmod 700 lib; touch .git/index.lock; mirrors
agentdrive try test ! -e .git/index.lock; rm .git/index.lock
echo stray | agentdrive cp - shop:/node_modules/other/stray
says 'keeps those changes' try test ! -e node_modules/other/stray
agentdrive cat "shop@$(agentdrive drive snapshots shop | grep -o 'changed-[^ ]*'):/node_modules/other/stray"
echo line >a.log; chmod 0 a.log; says 'lacks those files' try true; chmod 600 a.log; mirrors
chmod 0 notes; fails 1 'would delete' try true; chmod 644 notes

: The node is found from anywhere, and starts again.
(cd ~/elsewhere; agentdrive down; says shop-signals drive list; says shop-signals try --list --all; test -z "$(ls -A)")

: A killed try loses nothing, and a process that outlives its command keeps the fork.
mkfifo ~/ready ~/go
agentdrive try --name killed sh -c 'echo work >killed; echo $$ >~/ready; exec sleep 600' & read -r command <~/ready
says 'shop-killed*running' try --list; fails 4 'is running' try --remove killed; agentdrive try --name killed test -e killed
agentdrive try --name killed true; echo more | agentdrive cp - shop-killed:/more
kill -9 $!; while grep -qs '^State:.[^Z]' /proc/$command/status; do sleep .1; done
says 'shop-killed*unsaved' try --list; agentdrive try --remove killed; git cat-file -e agentdrive/shop-killed:more
fails 4 'earlier fork' try --name killed true
agentdrive try --name late sh -c '(read -r _ <~/go; echo late >late; echo >~/ready) >/dev/null 2>&1 &'
echo >~/go; read -r _ <~/ready; test ! -e late; says late cat shop-late:/late

: The report has what the branch has, and says what a merge will not do.
says '1 change*A .env' try sh -c 'git add -f .env; echo >>check; git checkout check'
says 'amended, reset or left' try git reset -q --hard HEAD~
git config --global core.autocrlf input; agentdrive try --name crlf sh -c 'printf "x\r\n" >notes'; git config --global --unset core.autocrlf
test "$(git cat-file -s agentdrive/shop-crlf:notes)" = 2

: The advice for uncommitted work holds if the command continues that work.
echo mine >>notes; echo draft >draft; echo draft >scrap
says 'git stash -u' try --name wip sh -c 'echo more >>notes; echo finished >>draft; rm scrap'
git stash -qu; git merge -q agentdrive/shop-wip; test "$(tail -qn2 notes draft | xargs)" = 'mine more draft finished'; test ! -e scrap

GIT_GUIDE
test "$(<report)" = 'all done'

: A fork stays while it has work that the repository lacks.
git init -q ~/part; git -C ~/part commit -qm first --allow-empty; git -c protocol.file.allow=always submodule -q add ~/part; git commit -qm part
agentdrive try --name submodule sh -c 'git -C part commit -qm second --allow-empty; git commit -qam bump'
agentdrive try --name worktree git worktree add -q --detach node_modules/tree
agentdrive try --name lfs install -D check .git/lfs/objects/ab/cd/abcd
for name in submodule worktree lfs; do fails 6 "lacks*$name*stays" try --remove $name; done
(mv ~/shop ~/moved; cd ~/elsewhere; fails 6 'shop-crlf stays' try --remove --all crlf; mv ~/moved ~/shop)

: A node that dies is started again, and a mount that ends is reported.
agentdrive try --name crash sh -c 'kill -9 $(cat ~/.local/state/agentdrive/data/supervisor.lock); echo >after; sync after'
git cat-file -e agentdrive/shop-crash:after
fails 1 'ended before the command' try --name down sh -c 'echo >before; cd /; echo >~/ready; read -r _ <~/go' &
read -r _ <~/ready; agentdrive down; echo >~/go; wait $!; git cat-file -e agentdrive/shop-down:before

: Only the drives that try has made are changed.
agentdrive drive create shop-mine; fails 4 'no fork of this project' try --name mine true
agentdrive try --remove --force; agentdrive drive delete shop; agentdrive drive create shop; echo mine | agentdrive cp - shop:/mine
agentdrive try true; says mine ls shop:/; agentdrive drive get shop-mine

git worktree add -q ~/tree; (cd ~/tree; fails 6 'main checkout' try true)
(cd ~; fails 6 'would be all of' try true)
(cd ~/elsewhere; says 'A /new*no git repository' try touch new; test ! -e new; fails 6 'on no branch' try --remove)
test -z "$(grep fuse.agentdrive /proc/mounts | grep -vxFf /tmp/mounts-before)"
agentdrive down`

const tryWithAccount = `
agentdrive up --detach --data ~/server --api 127.0.0.1:7400 --gateway 127.0.0.1:7401
eval "$(agentdrive env --data ~/server)"
says 'stay here' try --name a sh -c 'test ! -e .env && test ! -e node_modules && echo a >a && git status'
git cat-file -e "$(git branch --list --format '%(refname)' 'agentdrive/shop-????-a'):a"
agentdrive try --include-ignored ./check
agentdrive try sh -c 'test ! -e .env && test ! -e .venv'
says '"removed":?"shop-*' try --remove --json
test ! -e ~/.local/state/agentdrive/data
agentdrive down --data ~/server`

func runTryScript(t *testing.T, script string) {
	cluster.Need(t, "unshare", "setpriv", "fusermount3", "git", "/usr/bin/python3")
	signals, err := os.ReadFile("testdata/try-signals.py")
	if err != nil {
		t.Fatal(err)
	}
	const start = `export HOME=/tmp/home SIGNALS=${1#*SIGNALS:}; mkdir $HOME; exec bash -c "${1%%SIGNALS:*}"`
	must(t, "/", "unshare", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-c", asNobody, "sh", binary, start, tryShell+script+"\n#SIGNALS:"+string(signals))
}

// guideCommands returns the shell blocks of a guide.
func guideCommands(t *testing.T, page string) (commands string) {
	guide, err := os.ReadFile("../../../docs/guide/" + page)
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?ms)^```sh\n(.*?)^```").FindAllSubmatch(guide, -1) {
		commands += string(block[1])
	}
	return commands
}

// TestTry follows the guides as an ordinary user, who has no cluster.
func TestTry(t *testing.T) {
	guides := strings.NewReplacer("TRY_GUIDE", guideCommands(t, "try.md"), "GIT_GUIDE", guideCommands(t, "git.md"))
	runTryScript(t, guides.Replace(tryWithOwnNode))
}

func TestTryWithAccount(t *testing.T) { runTryScript(t, tryWithAccount) }
