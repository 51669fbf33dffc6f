package clients

import (
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/coder/websocket"
	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
)

const laptopUser = 65534 // nobody, since fusermount3 needs a user with a name

// laptop is a user without root or the cluster key. It has a network namespace of its own, in which
// only the ports of the API and the gateway lead anywhere.
type laptop struct {
	t    *testing.T
	home string
	pid  int // of a process in its namespaces
	url  string
}

func newLaptop(t *testing.T, c *cluster.Cluster, env map[string]string) laptop {
	l := newOfflineLaptop(t, c, env["BL_APP_URL"])
	l.forward(env["BL_API_URL"])
	l.forward(env["BL_RUN_URL"])
	return l
}

func newOfflineLaptop(t *testing.T, c *cluster.Cluster, url string) laptop {
	home, err := os.MkdirTemp("", "laptop") // the user cannot enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(home) })
	// The user gets its own /dev/fuse, since the host's may be for root only.
	setUp := fmt.Sprintf(`set -e; ip link set lo up; cd "$1"; mkdir bin dev; touch bin/agentdrive; chown %d .
mount --bind "$0" bin/agentdrive; mount -t tmpfs none dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse; echo; exec cat`, laptopUser)
	holder := exec.Command("unshare", "--net", "--mount", "sh", "-c", setUp, c.Bin(), home)
	holder.Stderr = os.Stderr
	input, _ := holder.StdinPipe() // these fail only after Start
	output, _ := holder.StdoutPipe()
	if err := holder.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		input.Close()
		_ = holder.Wait()
	})
	if _, err := output.Read(make([]byte, 1)); err != nil {
		t.Fatal("no namespaces for the laptop:", err)
	}
	return laptop{t, home, holder.Process.Pid, url}
}

// forward makes the port of a URL reachable from the laptop.
func (l laptop) forward(public string) {
	u, _ := url.Parse(public)
	var listener net.Listener
	failed := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", l.pid))
		if err == nil {
			err = unix.Setns(int(namespace.Fd()), syscall.CLONE_NEWNET)
			namespace.Close()
		}
		if err == nil {
			listener, err = net.Listen("tcp", u.Host)
		}
		failed <- err
	}()
	if err := <-failed; err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { listener.Close() })
	relay := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
	}
	go func() {
		for inside, err := listener.Accept(); err == nil; inside, err = listener.Accept() {
			if outside, err := net.Dial("tcp", u.Host); err != nil {
				inside.Close()
			} else {
				go relay(outside, inside)
				go relay(inside, outside)
			}
		}
	}()
}

func (l laptop) run(script string) cluster.Result {
	user := strconv.Itoa(laptopUser)
	return cluster.Exec(l.t.Context(), "/", casesLimit, nil, "nsenter", "--target", strconv.Itoa(l.pid), "--net", "--mount",
		"setpriv", "--reuid", user, "--regid", user, "--clear-groups",
		"env", "-i", "HOME="+l.home, "PATH="+l.home+"/bin:/usr/bin:/bin", "URL="+l.url, "sh", "-c", "set -e; cd; "+script)
}

// want runs a script that must succeed and print the given words, among others.
func (l laptop) want(script, words string) {
	l.t.Helper()
	if r := l.run(script); r.Code != 0 || !strings.Contains(strings.Join(strings.Fields(r.Stdout), " "), words) {
		l.t.Fatalf("want %q: %v", words, r)
	}
}

// refused runs commands that must each fail with the given exit code and message, and print nothing.
func (l laptop) refused(prefix string, code int, message string, commands ...string) {
	l.t.Helper()
	for _, command := range commands {
		if r := l.run(prefix + "agentdrive " + command); r.Code != code || !strings.Contains(r.Stderr, message) || r.Stdout != "" {
			l.t.Errorf("want exit code %d and %q: %v", code, message, r)
		}
	}
}

// testAccount is a service account with an API key.
type testAccount struct{ url, key string }

func newAccount(admin bl, name string) testAccount {
	var account struct {
		ID string `json:"client_id"`
	}
	var key struct{ APIKey string }
	accounts := admin.env["BL_API_URL"] + "/service_accounts"
	admin.ask("POST", accounts, fmt.Sprintf(`{"name":%q}`, name), &account)
	admin.ask("POST", accounts+"/"+account.ID+"/api_keys", `{"name":"key"}`, &key)
	return testAccount{accounts + "/" + account.ID, key.APIKey}
}

// exports starts a script with the variables that select the account.
func (a testAccount) exports() string { return "export BL_API_URL=$URL BL_API_KEY=" + a.key + "; " }

// checkTunnels: a tunnel needs a key, leads only to a storage server of the cluster, and carries only TLS.
func checkTunnels(t *testing.T, c *cluster.Cluster, env map[string]string, a testAccount) {
	tunnel, server := env["BL_API_URL"]+"/cli/tunnel?server=", read[cluster.Status](t, c, "status").Servers[0].Address
	if got := fetchObject(t, "GET", tunnel+server, "wrong"); !strings.Contains(got, "401") {
		t.Errorf("with a wrong key: %s", got)
	}
	if got := fetchObject(t, "GET", tunnel+strings.TrimPrefix(env["BL_RUN_URL"], "http://"), a.key); !strings.Contains(got, "not a server of the cluster") {
		t.Errorf("to the gateway: %s", got)
	}
	socket, _, err := websocket.Dial(t.Context(), tunnel+server+"&token="+a.key, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer socket.CloseNow()
	if err := socket.Write(t.Context(), websocket.MessageBinary, []byte("GET /metrics HTTP/1.0\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	if _, reply, err := socket.Read(t.Context()); err == nil {
		t.Errorf("without TLS: %.100s", reply)
	}
}

// fromLaptop does the whole loop with a URL and an API key, in a workspace whose drives have other names in the cluster.
func fromLaptop(t *testing.T, c *cluster.Cluster) {
	env := read[map[string]string](t, c, "env")
	admin := bl{t: t, env: env}
	stranger := newAccount(admin, "stranger")
	admin.ask("POST", env["BL_API_URL"]+"/workspaces", `{"name":"laptop"}`, nil)
	env["BL_WORKSPACE"] = "laptop"
	developer, reader, writer := newAccount(admin, "developer"), newAccount(admin, "reader"), newAccount(admin, "writer")
	permit := func(rules string) {
		admin.ask("PUT", env["BL_API_URL"]+"/drives/app", `{"metadata":{"name":"app"},"spec":{"permissions":[`+rules+`,{}]}}`, nil)
	}
	const readOnly = `{"labels":{"blaxel-name":"reader"},"mode":"read"}`
	l := newLaptop(t, c, env)

	checkTunnels(t, c, env, developer)
	l.refused("", 3, "agentdrive login", "drive list", "sandbox list", "login")
	l.refused("echo wrong | ", 6, "API key was refused", "login $URL")
	l.want("echo "+developer.key+" | agentdrive login $URL/console/; stat -c %a .config/agentdrive/login.json", "service-account/developer, member of workspace laptop 600")
	l.want(`git init -qb main project; cd project; mkdir src; seq 3 >src/main; echo secret >notes; git add .
git -c user.name=me -c user.email=me@localhost commit -qm first
agentdrive drive create app; agentdrive cp -r . app:/repo; agentdrive drive set app --history 1d; agentdrive ls app:/repo`, "notes src")
	permit(readOnly + `,{"labels":{"blaxel-name":"writer"},"path":"/repo/src"}`)
	l.want("agentdrive drive fork app brief --ttl 1h; agentdrive drive set brief --ttl 2w --shared-pages", "expires: 20")
	do(t, c, "drive", "set", "laptop--brief", "--pack-after", "1h", "--max-ops", "500")
	operator := strings.ReplaceAll(do(t, c, "drive", "get", "laptop--brief", "--json"), "laptop--", "")
	if user := l.run("agentdrive drive get brief --json").Stdout; user != operator {
		t.Errorf("with an API key: %s\nwith the cluster key: %s", user, operator)
	}
	l.want("agentdrive drive delete brief", "deleted")
	l.want("agentdrive drive snapshot app first; agentdrive sandbox create agent --memory 256 --drive-fork app=/work", "agent")
	defer l.run("agentdrive sandbox delete agent")
	l.want(`agentdrive sandbox exec agent 'cd /work/repo; echo 4 >>src/main; git status --short'`, "M src/main")
	l.want("agentdrive drive diff app-agent --patch --exclude .git", "2 3 +4")
	l.want(`agentdrive sandbox exec agent 'cd /work/repo; date >.git/note'; script -qec "agentdrive drive diff app-agent" /dev/null`, "M /repo/src/main M /repo/.git/ (")

	t.Run("refusals", func(t *testing.T) {
		l := laptop{t, l.home, l.pid, l.url}
		changes := []string{
			"cp project/notes app:/notes", "rm app:/repo/notes", "drive merge app-agent", "drive update app-agent", "drive undo app --by restore",
			"drive restore app /repo/notes --at 1s", "drive rollback app --at first", "drive set app --history none",
		}
		reads := []string{"cat app:/repo/notes", "cat app@first:/repo/notes", "drive diff app-agent --path /repo/notes", "drive log app /repo/notes", "watch app /repo", "locks app /repo"}
		l.refused(reader.exports(), 6, "drive app", changes...)
		l.want(reader.exports()+"agentdrive cat app:/repo/notes; agentdrive drive diff app-agent --exclude .git", "secret M /repo/src/main")
		l.refused(writer.exports(), 6, "/repo/src", append(changes, reads...)...)
		l.want(writer.exports()+"agentdrive drive diff app-agent --patch", "2 3 +4")
		l.refused(writer.exports(), 6, `use only "/repo/src", not "/"`, "cp -r --delete project/ app:/", "cp -r --delete app:/ project", "ls app:/")
		l.want(writer.exports()+"agentdrive ls app; agentdrive ls app:/repo/src", "main main")
		management := []string{"drive fork app mine", "drive get app", "drive delete app", "mcp app", "mount app mnt", "sandbox exec agent true"}
		l.refused(stranger.exports(), 3, "not found", append(append(changes, reads...), management...)...)
		l.refused(stranger.exports(), 3, "not found", "cat laptop--app:/repo/notes", "drive merge laptop--app-agent")
		l.refused(stranger.exports()+"BL_WORKSPACE=laptop ", 6, "workspace laptop", "ls app:/", "drive list", "sandbox list", "env")
		l.refused("", 6, "needs the cluster key", "status", "token create app", "drive set app --max-bytes 1G", "drive move app --group 1", "volume list", "logs", "image list")
	})

	checkBranches(t, l, env["BL_API_URL"], reader, writer, stranger)
	l.want("agentdrive drive list | grep ^app-agent", " changed")
	l.want("agentdrive drive merge app-agent; agentdrive cat app:/repo/src/main", "removed 1 2 3 4")
	l.want("agentdrive drive list --json | tr -d ' '", `"fork_state":"merged"`)
	l.want("agentdrive drive log app /repo/src/main", "service-account/developer (merge/app-agent)")
	l.want("agentdrive drive log app /repo --group-by-path", "/repo/src/ service-account/developer")
	l.want("agentdrive drive diff app --by merge/app-agent --patch --exclude .git", "2 3 +4")
	l.want("agentdrive drive undo app --by merge/app-agent; agentdrive cp -r app:/repo back; diff -r project/src back/src; git -C back log --format=%s", "first")
	l.want("agentdrive drive get app; agentdrive drive list | cut -d' ' -f1", "forks: app-agent history:")
	l.want("agentdrive drive get app-agent", " undone")
	l.want("agentdrive drive snapshot app now; agentdrive drive get app@now | grep -c '^app@now  *[1-9]'", "created 1")
	l.want("agentdrive drive list | cut -d' ' -f1; echo end", "DRIVE app app-agent end")
	l.want("agentdrive cp -r app-agent:/repo/src app:/copy; agentdrive cp app:/copy/main app:/twin; agentdrive cat app:/twin", "1 2 3 4")
	l.want("seq 20000 | agentdrive cp - app-agent:/repo/src/numbers; "+writer.exports()+"agentdrive cp app-agent:/repo/src/numbers app:/repo/src/; agentdrive rm app:/repo/src/numbers", "shared with the source")
	l.want(`eval "$(agentdrive env)"; echo $BL_WORKSPACE $BL_RUN_URL; agentdrive sandbox list`, "laptop "+env["BL_RUN_URL"]+" SANDBOX STATUS IMAGE MEMORY agent")
	l.want(`mkdir web; printf 'type = "sandbox"\nimage = "blaxel/base-image"\n[runtime]\nmemory = 256\n' >web/blaxel.toml
agentdrive deploy web; agentdrive sandbox delete web`, "sandbox web deployed at "+env["BL_RUN_URL"]+"/laptop/")
	l.want(`mkfifo events; agentdrive watch app /copy >events & exec <events; read ready; agentdrive rm app:/copy/main >&2; read change; kill $!; echo $change`,
		"REMOVE /copy/main")
	l.want(`mkfifo replies; { echo '{"jsonrpc":"2.0","id":1,"method":"initialize","params":{"protocolVersion":"2025-06-18","capabilities":{},"clientInfo":{"name":"t","version":"1"}}}'
read reply; echo '{"jsonrpc":"2.0","method":"notifications/initialized"}'
echo '{"jsonrpc":"2.0","id":2,"method":"tools/call","params":{"name":"fork","arguments":{"name":"by-mcp"}}}'; read reply
echo '{"jsonrpc":"2.0","id":3,"method":"tools/call","params":{"name":"log","arguments":{}}}'; head -1 >log; } <replies | agentdrive mcp app --as me >replies
agentdrive cat by-mcp:/twin; agentdrive drive delete by-mcp`, "1 2 3 4 drive by-mcp deleted")
	l.want("cat log", `"you":"service-account/developer:me"`)

	// A mount ends when its account loses the permission, or its key.
	const awaitRefusal = `i=0; while (date >>%s) 2>/dev/null; do i=$((i+1)); [ $i -lt 600 ]; sleep 0.1; done`
	defer l.run("agentdrive umount --force whole || true; agentdrive umount --force part")
	l.want("agentdrive mount app whole; "+writer.exports()+"agentdrive mount app part; echo new >part/new; cat whole/repo/src/new", "new")
	l.want(developer.exports()+"agentdrive mount app whole", "already mounted")
	l.want(stranger.exports()+"agentdrive drive create app", "created")
	l.refused(stranger.exports(), 4, "service-account/developer in workspace laptop", "mount app whole") // another drive of the same name
	l.want(stranger.exports()+"agentdrive drive delete app", "deleted")
	const whileLocked = "flock whole/repo/notes flock whole/repo/src/new "
	l.want(whileLocked+"agentdrive locks app | cut -d: -f2", "PID "+l.home+"/whole")
	l.want(writer.exports()+whileLocked+"agentdrive locks app | cut -d: -f1", "PID /repo/src/new held flock exclusive service-account/developer")
	const lastActor = "agentdrive drive log app /repo/src/own --limit 1 | "
	l.want("date >whole/repo/src/own; agentdrive sync whole; "+lastActor+"cut -d: -f5", l.home+"/whole")
	l.want(reader.exports()+lastActor+"grep -o 'developer:whole-'", "developer:whole-")
	permit(readOnly + `,{"labels":{"blaxel-name":"writer"},"mode":"read"}`)
	l.want(fmt.Sprintf(awaitRefusal, "part/new")+"; date >whole/still; agentdrive umount part", "")
	l.want("agentdrive logout; ls whole", "logged out copy repo still twin")
	l.refused("", 3, "agentdrive login", "ls app:/")
	l.want(developer.exports()+"agentdrive sandbox delete agent; agentdrive sync whole", "deleted")
	admin.ask("DELETE", developer.url, "", nil)
	l.want(fmt.Sprintf(awaitRefusal, "whole/still")+"; agentdrive umount whole", "")
	if _, err := os.Stat(filepath.Join(l.home, "data")); err == nil {
		t.Error("a command has left a data directory in the working directory")
	}
}
