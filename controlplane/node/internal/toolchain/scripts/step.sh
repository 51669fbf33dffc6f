# sh step.sh FUNCTION [ARGUMENT...] runs one step of a generated Dockerfile.
#
# No step insists on a current lock file, because Blaxel's own templates have outdated
# ones. Each tool keeps the locked versions and resolves only what the manifest changed.
set -e
here=$(dirname "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore POETRY_CACHE_DIR="$work/poetry"
export UV_CACHE_DIR="$work/uv" UV_PYTHON="$PWD/.venv/bin/python3" UV_PYTHON_DOWNLOADS=never UV_COMPILE_BYTECODE=1

# The official Node.js images, which Kubernetes uses, have no pip.
need_pip() {
	python3 -c 'import ensurepip, pip' 2>/dev/null && return
	apt-get update
	apt-get install --yes --no-install-recommends python3-pip python3-venv
}

use_python() {
	need_pip
	python3 "$here/interpreter.py" python "$@"
}

use_node() {
	node "$here/satisfies.cjs" "$1" && return
	need_pip
	python3 "$here/interpreter.py" node "$1"
}

# python_tool PROGRAM REQUIREMENT... keeps a tool apart from the project's packages.
python_tool() {
	program=$1
	shift
	need_pip
	python3 -m venv "/opt/$program"
	"/opt/$program/bin/pip" install --quiet "$@"
	ln -sf "/opt/$program/bin/$program" /usr/local/bin/
}

node_tool() {
	npm install --global --force --loglevel error --no-audit --no-fund --no-update-notifier --cache "$work" "$1"
}

# uv.lock has the URL of every file, and `uv sync` resolves again if the index is another
# one. So a mirror is asked for the exported versions and hashes instead.
install_uv() {
	if [ -z "$UV_DEFAULT_INDEX" ] || grep -Eqs '^\[\[(tool\.uv\.)?index|^(extra-)?index(-url)? *=' pyproject.toml uv.toml; then
		env -u UV_DEFAULT_INDEX uv sync --inexact --no-dev --no-install-project
		return
	fi
	uv export --quiet --frozen --no-dev --no-emit-project --output-file "$work/requirements.txt"
	uv pip install --no-deps -r "$work/requirements.txt"
	uv pip install -r pyproject.toml
}

install_uv_project() {
	uv pip install --no-deps --editable .
}

# Poetry has no setting for a mirror, so pip downloads the exported versions and hashes.
install_poetry() {
	set -- poetry export --only main --output "$work/requirements.txt"
	if ! "$@"; then
		poetry lock
		"$@"
	fi
	# pip refuses a list in which only some have a hash; directories and Git have none.
	unhashed='^-e | @ .*[^\\]$'
	grep -Ev "$unhashed" "$work/requirements.txt" >"$work/hashed.txt" || [ $? = 1 ]
	pip install --no-deps -r "$work/hashed.txt"
	if grep -E "$unhashed" "$work/requirements.txt" >"$work/unhashed.txt"; then
		pip install --no-deps -r "$work/unhashed.txt"
	fi
}

install_pnpm() {
	# Dependencies run their build scripts, as with npm, unless the project chooses which.
	grep -Eqs 'BuiltDependencies|allowBuilds' package.json pnpm-workspace.yaml || set -- --config.dangerously-allow-all-builds=true
	pnpm install --no-frozen-lockfile --config.update-notifier=false ${NPM_CONFIG_REGISTRY:+--registry "$NPM_CONFIG_REGISTRY"} "$@"
}

install_yarn_classic() {
	if [ -n "$NPM_CONFIG_REGISTRY" ]; then
		export YARN_REGISTRY="$NPM_CONFIG_REGISTRY"
		# Yarn 1 downloads from the locked URLs, whatever the registry is.
		[ ! -f yarn.lock ] || sed -Ei "s#(resolved \"?)https?://registry\.(yarnpkg|npmjs)\.[a-z]+/#\1${YARN_REGISTRY%/}/#" yarn.lock
	fi
	YARN_DISABLE_SELF_UPDATE_CHECK=true yarn install --non-interactive --cache-folder "$work"
}

install_yarn() {
	if [ -n "$NPM_CONFIG_REGISTRY" ]; then
		host=$(node -p 'new URL(process.env.NPM_CONFIG_REGISTRY).hostname')
		export YARN_NPM_REGISTRY_SERVER="$NPM_CONFIG_REGISTRY" YARN_UNSAFE_HTTP_WHITELIST="$host"
	fi
	YARN_GLOBAL_FOLDER="$work" YARN_ENABLE_IMMUTABLE_INSTALLS=false yarn install
}

install_bun() {
	BUN_INSTALL_CACHE_DIR="$work" bun install
}

"$@"
