package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// blockTraffic returns the bytes that clients have read from and written to the chunk servers.
func blockTraffic(t *testing.T, c *cluster.Cluster) (total float64) {
	series := regexp.MustCompile(`(?m)^agentdrive_drive_bytes_total.* (\S+)$`)
	for _, server := range c.Status().ByRole(cluster.Chunk) {
		reply, err := http.Get("http://" + server.Address + "/metrics")
		noError(t, err)
		text, err := io.ReadAll(reply.Body)
		noError(t, errors.Join(err, reply.Body.Close()))
		for _, match := range series.FindAllStringSubmatch(string(text), -1) {
			value, err := strconv.ParseFloat(match[1], 64)
			noError(t, err)
			total += value
		}
	}
	return total
}

func TestCopySharesBlocks(t *testing.T) {
	cluster.Need(t)
	c, plain := cluster.Start(t, cluster.Options{Bin: binary, Groups: 2}), t.TempDir()
	createIn := func(name, group string) {
		c.Do("drive", "create", name)
		c.Do("drive", "move", name, "--group", group)
	}
	createIn("demo", "1")
	c.Do("drive", "set", "demo", "--history", "1d")
	c.Do("drive", "fork", "demo", "sibling")
	c.Do("drive", "fork", "demo", "child")
	child := c.Mount("child", "child")
	for _, dir := range []string{plain, child + "/src"} {
		write(t, dir+"/inline", "text")
		must(t, dir, "sh", "-ec", "sync inline; touch empty; seq 20000 >medium; truncate -s 3M sparse; seq 9000 >>sparse; truncate -s 6M sparse; sync *; seq 1300000 >large; sync large")
		fragmented, err := os.Create(dir + "/fragmented")
		noError(t, err)
		for i := range int64(1500) {
			_, err := fragmented.WriteAt(fmt.Appendf(nil, "%500d", i), i*1000)
			noError(t, err)
		}
		noError(t, fragmented.Close())
	}
	must(t, child, "sh", "-ec", "truncate -s 8T huge; echo end >>huge; truncate -s 9T huge")
	c.Do("drive", "fork", "child", "grandchild")
	c.Do("drive", "snapshot", "grandchild", "s")
	token := c.Root + "/token"
	write(t, token, c.Do("token", "create", "demo", "--path", "/copies"))

	before := blockTraffic(t, c)
	for _, args := range []string{
		"grandchild@s:/src demo:/copies/1", "grandchild:/src sibling:/src", "sibling:/src demo:/copies/2",
		"demo:/copies/1 demo:/copies/3 --token-file " + token, "demo:/copies/3 child:/back", "child:/huge demo:/huge",
	} {
		if out := c.Do(strings.Fields("cp -r " + args)...); !strings.Contains(out, "shared with the source") {
			t.Errorf("cp %s: %s", args, out)
		}
	}
	wantText(t, "a comparison of shared blocks", c.Do("cp", "-c", "child:/src/large", "demo:/copies/1"), "0 copied (0 B), 1 unchanged, 0 failed\n")
	if moved := blockTraffic(t, c) - before; moved != 0 || before == 0 {
		t.Errorf("the copies have moved %.0f bytes, and writing the source %.0f", moved, before)
	}
	wantEqualTrees(t, child+"/back", plain)

	t.Run("buffered writes", func(t *testing.T) {
		f := openFor(t, child+"/back/large", os.O_WRONLY)
		for _, to := range []string{"child:/buffered", "demo:/buffered", "demo:/buffered"} {
			_, err := f.WriteString(to)
			noError(t, err)
			c.Do("cp", "-c", "child:/back/large", to)
			if c.Do("cat", to) != read(t, f.Name()) {
				t.Errorf("%s differs", to)
			}
		}
	})
	t.Run("quota", func(t *testing.T) {
		c.Do("drive", "set", "sibling", "--max-bytes", "12MiB")
		wantFailure(t, c.Run("cp", "child:/src/large", "sibling:/more"), "quota")
		wantFailure(t, c.Run("cat", "sibling:/more"), "does not exist")
	})
	t.Run("unrelated drives", func(t *testing.T) {
		for _, group := range []string{"1", "2"} {
			name := "other" + group
			createIn(name, group)
			if said := c.Do("cp", "child:/src/sparse", name+":/"); strings.Contains(said, "shared") {
				t.Error(said)
			}
			if c.Do("cat", name+":/sparse") != read(t, plain+"/sparse") {
				t.Errorf("the copy in group %s differs", group)
			}
			c.Do("drive", "delete", name)
		}
	})

	var log struct{ Changes []logEntry }
	noError(t, json.Unmarshal([]byte(c.Do("drive", "log", "demo", "/copies", "--limit", "1", "--json")), &log))
	c.Do("rm", "-r", "demo:/copies/2")
	c.Do("umount", child)
	for _, name := range []string{"grandchild@s", "grandchild", "child", "sibling"} {
		c.Do("drive", "delete", name)
	}
	c.Do("drive", "restore", "demo", "/copies/2", "--at", log.Changes[0].ID)
	c.Do("drive", "move", "demo", "--group", "2")
	c.Do("backup", c.Root+"/backup")
	restored := cluster.Start(t, cluster.Options{Bin: binary, Groups: 2})
	restored.Do("restore", c.Root+"/backup")
	for _, c := range []*cluster.Cluster{c, restored} {
		write(t, token, c.Do("token", "create", "demo"))
		dir := c.Mount("demo", "demo", "--token-file", token)
		for _, name := range []string{"1", "2", "3"} {
			wantEqualTrees(t, dir+"/copies/"+name, plain)
		}
		wantText(t, "the huge file", must(t, dir, "sh", "-ec", "stat -c %s huge; dd if=huge bs=1 skip=8T count=4 status=none"), "9895604649984\nend\n")
		c.Do("fsck")
	}
}

// Release 0.5 shares blocks only within a drive.
func TestCopyInOldCluster(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: buildRelease(t, releases[4])})
	file, content := t.TempDir()+"/file", strings.Repeat("0123456789", 200_000)
	write(t, file, content)
	c.Do("drive", "create", "demo")
	c.Do("drive", "fork", "demo", "try")
	c.Do("cp", file, "try:/file")
	for to, shares := range map[string]bool{"try:/copy": true, "demo:/copy": false} {
		said := must(t, c.Root, binary, "cp", "try:/file", to, "--data", c.Data)
		if equal := c.Do("cat", to) == content; !equal || strings.Contains(said, "shared") != shares {
			t.Errorf("%s: equal: %t; %s", to, equal, said)
		}
	}
}
