//go:build long

package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// A guest with Linux 6.1 and a mount of the host commit to one SQLite database in WAL mode.
func TestVMSharesSQLite(t *testing.T) {
	cluster.Need(t, "python3", "sqlite3")
	c := newVMCluster(t, "--standby-after", "off")
	do(t, c, "drive", "create", "shared")
	host := c.Mount("shared", "host")
	script, err := os.ReadFile("testdata/walpeer.py")
	if err == nil {
		err = os.WriteFile(filepath.Join(host, "walpeer.py"), script, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
	do(t, c, "sandbox", "create", "guest", "--image", "blaxel/py-app", "--memory", "256", "--drive", "shared=/mnt/shared", "--timeout", "5m")
	wantOutput(t, c, "guest", "uname -r | cut -d. -f1,2", "6.1")

	onHost := func(want string, args ...string) {
		if r := cluster.Exec(t.Context(), host, 5*time.Minute, nil, args...); r.Code != 0 || r.Stdout != want+"\n" {
			t.Errorf("want %q: %v", want, r)
		}
	}
	for _, mmapSize := range []int{0, 1 << 28} {
		size := strconv.Itoa(mmapSize)
		db := "mmap-" + size
		onHost("wal", "sqlite3", db, "pragma journal_mode=wal; create table counter (n); insert into counter values (0); create table log (peer, data)")
		done := make(chan struct{})
		t.Cleanup(func() { <-done })
		go func() {
			defer close(done)
			onHost("ok", "python3", "walpeer.py", db, "host", size)
		}()
		wantOutput(t, c, "guest", fmt.Sprintf("cd /mnt/shared && python3 walpeer.py %s guest %s", db, size), "ok")
		<-done
		onHost("80\nguest|40\nhost|40\nok", "sqlite3", db, "select n from counter; select peer, count(*) from log group by 1; pragma integrity_check")
	}
}
