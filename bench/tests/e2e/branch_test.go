package e2e

// gitShell makes a repository with one commit, and enters it.
const gitShell = `
export HOME=$PWD; unset XDG_CONFIG_HOME
commit() { echo $2 >$1/$2; git -C $1 add $2; git -C $1 commit -qm $2; }
git init -qb main home; cd home; mkdir d; seq 3 >d/f; echo '*.log' >.gitignore; git add .; commit . first
`

// gitCases run in TestCopy. Package gitrepo compares many more kinds of repositories with git.
var gitCases = []struct{ name, script string }{
	{"branch", gitShell + `
ad cp -r . demo:/branch; F=$M/branch; B=agentdrive/demo
branch() { says "$1" drive branch demo:/branch "${@:2}"; }
refused() { local was; was=$(git for-each-ref); fails "$1" "$2" drive branch demo:/branch "${@:3}"; test "$(git for-each-ref)" = "$was"; }
state() { cat .git/{HEAD,index} | cksum; ls .git; git status --short; }
branch '"commits":0,"up_to_date":true' --json

# An edit that keeps the size and the time counts, and the fork's programs do not run.
seq 4 6 >$F/d/f; touch -r d/f $F/d/f
branch 'advanced branch agentdrive/demo by 1 new commit'; test "$(git show $B:d/f | xargs)" = '4 5 6'
commit $F one; echo new >$F/new; echo x | tee $F/x.log $F/x.mine; git init -q $F/nested
mkdir -p ~/.config/git; echo '*.mine' >~/.config/git/ignore
git -C $F config core.fsmonitor "touch $HOME/ran"; printf '#!/bin/sh\ntouch ~/ran' | install /dev/stdin $F/.git/hooks/reference-transaction
echo mine >>first; before=$(state)
(cd d; branch 'lacks the nested repository "/branch/nested"'); test "$(state)" = "$before"; test ! -e ~/ran
test "$(git ls-tree -r --name-only $B | xargs)" = '.gitignore d/f first new one'; git merge-base --is-ancestor $(<$F/.git/refs/heads/main) $B
packs=$(ls .git/objects/pack); branch 'is up to date'; test "$(ls .git/objects/pack)" = "$packs"
git -C $F config --unset core.fsmonitor; rm -r $F/nested $F/.git/hooks; git checkout first

# A second merge is clean, and commits of the user stay.
git merge $B; ad drive snapshot demo branched; echo newer >$F/new; commit . home; branch advanced; git merge --no-edit $B; test $(<new) = newer
git worktree add ../other $B; commit ../other mine; branch 'is up to date'
commit $F two; refused 4 'is checked out'
git -C ../other -c sequence.editor='sed -i s/pick/edit/' rebase -i HEAD~; refused 4 'is checked out'; git -C ../other rebase --abort
git -C ../other switch --detach; branch advanced; git show $B:mine $B:two
git -C ../other switch $B; commit ../other both; git worktree remove ../other; echo theirs >$F/both; refused 4 conflict
git branch -f $B main~; refused 4 'rebased, amended or reset'

refused 4 'did not make it' main
git branch -D $B; git branch $B; refused 4 'did not make it'
refused 2 'does not allow' a..b; refused 2 'does not allow' -- -x; refused 2 'does not allow' @{-1}
says created drive branch demo@branched:/branch/; test $(git show agentdrive/demo@branched:new) = new
refused 4 'another drive' agentdrive/demo@branched
fails 3 'no git repository' drive branch demo:/branch/d new; fails 3 nodrive drive branch nodrive
git fsck --strict; cd ..; fails 2 'in a clone' drive branch demo

# A clone without commits or a known user gets the whole history.
unset ${!GIT_AUTHOR*} ${!GIT_COMMITTER*}; git init -qb main empty; cd empty; git config user.useConfigOnly true
refused 4 'is checked out' main; branch created; git fsck --strict; git show $B:d/f`},

	{"commits stay on branches", gitShell + `
G=$M/guard; git init -q --bare d/bare.git; git push -q d/bare.git main; git init -q d/sub; commit d/sub sub
refused() { fails 4 "$1" cp -r "${@:2}"; }
ad cp -r . demo:/guard

# Fast-forwards go both ways.
commit $G agent; ad cp -r --gitignore demo:/guard .; commit . mine; git gc -q; ad cp -r --delete . demo:/guard
commit $G theirs; commit . ours; echo edit >>first; before=$(describe .; describe $G)
for flags in '' --gitignore --delete --dry-run -L; do
	refused "take the commit $(git rev-parse --short HEAD) off the branch \"main\" in \"$PWD/.git\"" $flags demo:/guard/ .
	refused 'drive branch*--force' $flags . demo:/guard
done
refused main demo:/guard/{first,.git} .; refused main demo:/guard/.git/refs .git/refs; refused main demo:/guard/.git/refs/heads/main .git/refs/heads/
(cd .git/refs; refused main demo:/guard/.git/refs/heads/main heads/main)
test "$(describe .; describe $G)" = "$before"
ad cp -r . demo:/guard2; refused main demo:/guard demo:/guard2; ad drive snapshot demo guarded; refused main demo@guarded:/guard demo:/guard2
ad cp -r --exclude /.git . demo:/guard; ad cp -r --exclude heads/ . demo:/guard; git -C $G cat-file -e main:theirs
ad cp -r --force . demo:/guard; git -C $G cat-file -e main:ours

# Packed refs count, and so do the other repositories in the copy.
git commit -q --amend -m amended; git gc -q; refused main --delete . demo:/guard; ad cp -r --delete --force . demo:/guard
git commit -q --amend -m again; git gc -q; refused main . demo:/guard; ad cp -r --force . demo:/guard
git branch merged main~; ad cp -r . demo:/guard; git branch -d merged; ad cp -r --delete . demo:/guard
git -C $G switch -c side; commit $G side; refused side --delete . demo:/guard; ad cp -r . demo:/guard
git -C $G switch --detach; commit $G detached; refused 'detached HEAD' . demo:/guard; ad cp -r --delete --force . demo:/guard
git push -qf $G/d/bare.git main; refused bare.git . demo:/guard; rm -rf d/bare.git; refused bare.git --delete . demo:/guard; rm -rf $G/d/bare.git
commit $G/d/sub deep; refused d/sub/.git . demo:/guard; echo sub >d/.gitignore; ad cp -r --gitignore --delete . demo:/guard
ln -s .. d/loop; ln -s . d/self; fails 1 'leads back' cp -rL --exclude sub . demo:/guard`},
}
