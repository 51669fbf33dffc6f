# The repository and all its worktrees are in STORE.
export GIT_AUTHOR_NAME=bench GIT_AUTHOR_EMAIL=bench@localhost GIT_COMMITTER_NAME=bench GIT_COMMITTER_EMAIL=bench@localhost
repository=$STORE/repository.git
worktree=$STORE/worktree$ME
commits=5

fill() {
	files source $((FILES / 8 + 10))
	git init -q -b main source
	git -C source add --all
	git -C source commit -q -m start
	git clone -q --bare --no-local --config gc.auto=0 --config maintenance.auto=false source "$repository"
}

prepare() { :; }

# On any filesystem, git fails if it finds a worktree that another git is still registering.
register() { flock "$STORE/lock" git -C "$repository" worktree add -q --no-checkout -b "work$ME" "$worktree" main; }

checkout() { git -C "$worktree" reset -q --hard; }

commit() {
	cd "$worktree"
	for round in $(seq $commits); do
		for file in d0/*; do echo "sandbox $ME round $round" >>"$file"; done
		git add --all
		git commit -q -m "round $round"
		[ -z "$(git status --porcelain)" ] || fail "changes are left after commit $round"
	done
}

check() {
	cd "$repository"
	for member in $MEMBERS; do
		[ "$(git rev-list --count "main..work$member")" = $commits ] || fail "work$member lacks commits"
		[ "$(git show "work$member:d0/f0" | grep -c "^sandbox $member round")" = $commits ] || fail "work$member lacks changes"
	done
	git fsck --no-progress
}
