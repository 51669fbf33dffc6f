package e2e

import (
	"path/filepath"
	"slices"
	"testing"

	"agentdrive/bench/cluster"
)

// copyShell is the start of each script of TestCopy.
const copyShell = `set -o pipefail
ad() { "$BIN" "$@"; }
says() { local out; out=$(ad "${@:2}" 2>&1); [[ $out == *$1* ]]; }
fails() { local code=0 out; out=$(ad "${@:3}" 2>&1) || code=$?; [[ $code == $1 && $out == *$2* ]]; }
describe() { find "$1/" -mindepth 1 -printf '%P %y %m %T@ %l' ! -type d -printf ' %s %n\n' -o -printf '\n' | sort; }
same() { diff -r --no-dereference "$1" "$2"; diff <(describe "$1") <(describe "$2"); }
`

var copyCases = []struct{ name, script string }{
	{"round trip", `
mkdir -p src/{a/b,empty,many}; touch src/zero src/many/{1..200}
echo one >src/a/f; ln src/a/f src/hard; ln -s ../nowhere src/a/link; echo x >src/$'e\e[2J\n\xff'
head -c 5000001 /dev/urandom >src/big; head -c 70000 /dev/urandom >src/a/b/medium
truncate -s 8M src/sparse; echo data >>src/sparse; truncate -s 16M src/sparse
chmod 751 src/big; chmod 3775 src/empty; touch -d 1969-01-01 src/zero
both() { says "$1" cp -r src demo:/t/tree; says "$1" cp -r demo:/t/tree out; same src out; }
both '208 copied'; same src $M/t/tree
test $(stat -c %b out/sparse) -lt 1000
both '0 copied (0 B), 208 unchanged'
ad drive snapshot demo before
echo two >src/a/f; ln -sf other src/a/link; chmod 600 src/big
both '4 copied (4 B)'; same src $M/t/tree
ad cp demo@before:/t/tree/hard new/; test $(<new/hard) = one
fails 6 read-only cp src/big demo@before:/
says '"e\\x1b\[2J\\n\\xff"' ls demo:/t/tree
test "$(ad ls demo:/t/tree/a | xargs)" = 'b/ f link'
says 'link -> other' ls -l demo:/t/tree/a
says '"name":"big","type":"file","size":5000001,"mode":"0600"' ls --json demo:/t/tree/big
test "$(ad ls --json demo:/t/tree/empty)" = '[]'`},

	{"arguments", `
mkdir -m 700 dir; echo x >dir/f; chmod 4755 dir/f; mkfifo pipe
fails 2 'with -r' cp dir demo:/args
fails 2 DRIVE:/PATH cp dir other
fails 2 DRIVE:/PATH cp demo:/a dir demo:/b
fails 2 .. ls demo:/a/../b
fails 3 missing cp missing demo:/
fails 3 missing cp demo:/missing .
fails 3 nodrive ls nodrive:/
says '"copied":1' cp --json dir/f demo:/args/
says '"copied":1' cp --json dir/f demo:/args
says '"skipped":1' cp --json --checksum dir/f demo:/args
ad cp -r dir demo:/args
test "$(stat -c %a $M/args $M/args/f | xargs)" = '755 755'
fails 6 'not a directory' cp -r dir demo:/args/f
fails 6 'not a directory' cp dir/f demo:/args/f/
fails 1 'not a regular file' cp demo:/args/f pipe
ad cp demo:/args/f new/.; cmp dir/f new/f
ln -s . $M/args/link
fails 6 'symbolic link' cp dir/f demo:/args/link; test -L $M/args/link
fails 6 'not a directory' cp -r demo:/args/link/ out
fails 6 'not a directory' ls demo:/args/f/
fails 1 'no size' cp /proc/version demo:/args; test ! -e $M/args/version
touch -d 2300-01-01 late; ad cp late demo:/args; test $M/args/late -nt dir/f`},

	{"owners", `
mkdir -p src/d $M/home; echo new | tee src/{f,d/g}; ln -s f src/l; touch $M/home/f
chown 7:8 $M/home; chown 9:10 $M/home/f
ad cp -r src demo:/home; ad cp src/f demo:/home/x/y/
cd $M/home; test "$(stat -c %u:%g f d d/g l x x/y x/y/f | uniq | xargs)" = '9:10 7:8'`},

	{"project", `
export HOME=$PWD XDG_CONFIG_HOME= XDG_CACHE_HOME=; mkdir -p src .config/git; echo '*.swp' >.config/git/ignore
echo .env >src/.gitignore; touch src/{.env,f.swp}; head -c 2M /dev/urandom >blob; ln -s ../blob src/model
says 'leads out of the copy*-L*2 copied' cp -r --gitignore src demo:/project
says '1 copied' cp -rL --gitignore src demo:/project; cmp blob $M/project/model
test "$(ls -A $M/project | xargs)" = '.gitignore model'
says '0 copied' cp demo:/project/model blob`},

	{"into itself", `
mkdir -p $M/{up,down}/d; touch $M/{up,down}/{f,d/g}
fails 1 'into itself*2 copied' cp -r $M/up demo:/up/d/copy
fails 1 'into itself*2 copied' cp -r demo:/down $M/down/d/copy`},

	{"growing log", `
head -c 20M /dev/urandom >$M/log
while echo line; do sleep .01; done >>$M/log & trap "kill $!" EXIT
ad cp demo:/log got; ad cat demo:/log >printed
for f in got printed; do size=$(stat -c %s $f); ((size >= 20 << 20)); cmp -n $size $f $M/log; done`},

	{"mirror", `
mkdir -p src out/mounted $M/mirror; touch src/{f,a.log,b.tmp} $M/mirror/{extra,kept.log}
fails 2 'needs -r' cp --delete src/f demo:/mirror
fails 2 'end the source with a slash' cp -r --delete src demo:/
fails 2 'not a pattern' cp -r --exclude ./f src demo:/mirror
mirror=(cp -r --delete --exclude '*.log' --exclude '*.tmp' src demo:/mirror)
says 'delete extra?copy f?dry run: 1 copied*1 deleted' "${mirror[@]}" -n
says '"deleted":1,"dry_run":true,"changes":?{"action":"delete","path":"extra"}' "${mirror[@]}" --dry-run --json
ad "${mirror[@]}"; test "$(ls $M/mirror | xargs)" = 'f kept.log'
mount --bind src out/mounted
fails 1 'mounted: this is a mount point' cp -r --delete demo:/mirror out; test -e src/f
mkdir $M/mirror/inner; touch $M/mirror/inner/g
fails 1 'inner: this is the source' cp -r --delete $M/mirror/inner demo:/mirror; test -e $M/mirror/inner/g`},

	{"pipes, mv and rm", `
seq 300000 >want; says '1 copied' cp - demo:/pipes/a <want; echo end | ad cp - demo:/pipes/b
ad cp demo:/pipes/a - | cmp - want
ad cat demo:/pipes/{a,b} | cmp - <(cat want; echo end)
"$BIN" cat demo:/pipes/a 2>errors | head -1 || test $? = 141; test ! -s errors
fails 2 'not a pipe' cp - demo:/pipes/a </dev/null
fails 2 'cannot be used' cp -n - demo:/pipes/a <want
fails 2 'different drives' mv demo:/pipes/a other:/
fails 2 DRIVE:/PATH rm demo
fails 2 dot rm -r demo:/pipes/.
fails 2 .. rm -r demo:/pipes/a demo:/pipes/..
fails 6 root rm -r demo:
says '1 moved' mv demo:/pipes/{a,c}; cmp want $M/pipes/c
says 'delete /pipes/c*3 deleted' rm -rn demo:/pipes
says '{"deleted":3,"failed":0}' rm -rf --json demo:/pipes demo:/missing; test ! -e $M/pipes`},

	{"obstacles", `
mkdir -p src/{sub,dir} out/g outside; echo new | tee src/{sub/f,f,g,ok}; mkfifo src/pipe
says 'pipe is a socket*4 copied*0 failed' cp -r src demo:/obstacles
echo old | tee outside/f out/dir; ln -s ../outside out/sub; ln -s ../outside/f out/f
fails 1 '2 copied*3 failed' cp -r demo:/obstacles out
test "$(cat outside/* out/{dir,f,ok} | xargs)" = 'old old new new'`},

	{"between drives", `
mkdir -p src/sub; echo one >src/f; ln src/f src/sub/hard; ln -s f src/link
ad drive create left; ad cp -r src left:/src; ad drive snapshot left first; ad drive fork left right
ad cp -r left:/src left:/again; ad cp -r left:/again demo:/between; same src $M/between
fails 2 'into itself' cp -r left:/src left:/src/sub/x
echo two | ad cp - right:/src/f; ad rm right:/src/link
says '1 deleted' cp -r --delete right:/ left:/ --exclude again; test $(ad cat left:/src/f) = two
ad cp left@first:/src/f left:/src/; test $(ad cat left:/src/f) = one`},

	{"no space", `
mkdir src small; echo old >src/f; mount -t tmpfs -o size=1M none small
ad drive create tight; ad drive set tight --max-bytes 1M
ad cp -r src tight:/; cp src/f small
head -c 3M /dev/urandom >src/f
fails 1 quota cp -r src tight:/
ad cp -r src demo:/space
fails 1 'no space' cp -r demo:/space small
ad cp -r tight:/ out
test "$(ls -A out) $(ls -A small) $(<out/f) $(<small/f)" = 'f f old old'
split -b 300K src/f src/part; rm src/f
fails 1 quota cp -r src tight:/parts
ad cp -r tight:/parts parts; for f in $(ls -A parts); do cmp parts/$f src/$f; done
ad drive set tight --max-bytes none
ad cp -r src tight:/parts; ad cp -r tight:/parts parts; same src parts`},

	// The signal is sent after a quarter of the data. A copy that outruns it must be complete.
	{"signals", `
cut() {
  "$BIN" cp -r "$2" "$3" & set +x
  while read -r _ n </proc/$!/io && ((n < 8000000)); do :; done
  set -x; kill -$1 $! || true; wait $! || true
}
intact() { test "$(ls $1)" = f; cmp -s $1/f old || cmp $1/f src/f; }
mkdir src; echo old >old; head -c 32M /dev/urandom >src/f
for signal in TERM KILL; do
  mkdir $signal; cp old $signal/f; ad cp old demo:/$signal/f
  cut $signal src demo:/$signal; ad ls demo:/$signal; intact $M/$signal
  ad cp -r src demo:/$signal
  cut $signal demo:/$signal $signal; intact $signal
  ad cp -r demo:/$signal $signal; cmp src/f $signal/f
done`},

	{"user with a token and a proxy", `
ad token create demo --path /user >rw; ad token create demo --path /user --read-only >ro
mkdir -p src/locked; echo one >src/locked/f; echo x >src/secret
chmod 0 src/secret; chmod 444 src/locked/f; chmod 555 src/locked src
touch ad; chown -R 65534 .; mount --bind "$BIN" ad
unset AGENTDRIVE_DATA; export AGENTDRIVE_PROXY=$PROXY AGENTDRIVE_TOKEN_FILE=rw
ad() { setpriv --reuid 65534 --regid 65534 --clear-groups ./ad "$@"; }
fails 1 'secret: permission denied*1 copied' cp -r src demo:/user/tree
ad cp -r demo:/user/tree out
chmod 400 src/secret; echo two >src/locked/f
says 'belong to user 65534*--inherit-owner*2 copied' cp -r src demo:/user/tree
says '2 copied' cp -r demo:/user/tree out --token-file ro
same src out; same src $M/user/tree; test $(stat -c %a out) = 555
test $(ad ls demo:/) = tree/
says '"deleted":0}' cp --json --inherit-owner src/secret demo:/user
test "$(stat -c %u $M/user/{tree,tree/secret,secret} | xargs)" = '65534 65534 0'
fails 6 root rm -r demo:/user
fails 6 subtree mv demo:/user/tree demo:/tree
fails 6 'needs rw' rm demo:/user/secret --token-file ro
fails 2 'with a slash' cp -r --delete src demo:/
says 'delete secret' cp -rn --delete src/locked/ demo:/
fails 2 'the token is for "demo"' cp -r src other:/user
fails 3 '"/user/missing"' ls demo:/user/missing
fails 6 subtree ls demo:/username
fails 6 'needs rw' cp -r src demo:/user --token-file ro`},
}

// TestCopy runs `agentdrive cp`, `ls`, `cat`, `mv` and `rm`, and compares with a mount at $M.
func TestCopy(t *testing.T) {
	cluster.Need(t, "unshare", "setpriv", "git")
	c := start(t, 1)
	mount, proxy := c.Mount("demo", "a"), freePorts(t, 1)[0]
	startProxy(c, proxy)
	for _, tc := range slices.Concat(copyCases, gitCases) {
		t.Run(tc.name, func(t *testing.T) {
			script := filepath.Join(t.TempDir(), "script")
			write(t, script, copyShell+tc.script)
			must(t, t.TempDir(), "unshare", "--mount", "env", "LC_ALL=C", "BIN="+binary, "AGENTDRIVE_DATA="+c.Data, "M="+mount, "PROXY="+proxy,
				"bash", "-ex", script)
		})
	}
}
