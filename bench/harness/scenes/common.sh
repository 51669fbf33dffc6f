# Each scene is a set of shell functions that run in sandboxes. They get:
#   STORE    the directory under measurement, on a drive or in the sandbox's own memory
#   ME       the number of this sandbox
#   MEMBERS  the numbers of all sandboxes that use the same STORE
#   FILES, BYTES  the size of the scene
set -eu
mkdir -p "$STORE" /tmp/scene
cd /tmp/scene

fail() {
	echo "$*" >&2
	exit 1
}

# files DIR COUNT writes the same small text files on every call, ten to a directory.
files() {
	mkdir -p $(seq -f "$1/d%g" 0 $((($2 - 1) / 10)))
	awk -v root="$1" -v count="$2" 'BEGIN {
		for (i = 0; i < count; i++) {
			file = root "/d" int(i / 10) "/f" i
			for (line = 0; line < 100; line++) print file, line, line * i > file
			close(file)
		}
	}'
}

reset() {
	[ ! -f server.pid ] || kill "$(cat server.pid)"
	cd /
	rm -rf /tmp/scene /tmp/store
}
