package e2e

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// manualPage is a page of a release's manual, whose commands must keep working.
type manualPage struct {
	file   string // without .md
	before string // shell commands that provide what the page takes for granted
	want   string // in the output
}

// The pages of a release share a cluster.
var manuals = map[string][]manualPage{
	"d18f4d7": {
		{file: "README", want: "drive work: 0 B of 10.0 GiB"},
	},
	"da1075a": {
		{file: "docs/getting-started", before: startDemo, want: "\nshared\n"},
		{file: "docs/volumes", want: "2.0 GiB"},
		{file: "docs/fsck"},
		{file: "docs/daemons"},
		{file: "docs/backup", before: saveKey, want: "restored backup"},
	},
	"5fe0fb56": {
		{file: "docs/guide/getting-started", before: startDemo, want: "\nshared\n"},
		{file: "docs/guide/snapshots", want: "\nsecond draft\n"},
		{file: "docs/guide/volumes", want: "2.0 GiB"},
		{file: "docs/guide/copying", before: fillDemo, want: "report"},
		{file: "docs/guide/quotas", before: "mkdir -p mnt/work/team/a", want: "/team/a"},
		{file: "docs/operations/tenants"},
		{file: "docs/operations/compaction"},
		{file: "docs/operations/fsck"},
		{file: "docs/operations/backup", before: saveKey, want: "restored backup"},
	},
	"7a75a471": recentPages,
	"16c3437c": recentPages,
	"1ec00e03": recentPages,
}

var recentPages = []manualPage{
	{file: "docs/guide/getting-started", before: startDemo, want: "\nshared\n"},
	{file: "docs/guide/snapshots", want: "\nsecond draft\n"},
	{file: "docs/guide/volumes", want: "2.0 GiB"},
	{file: "docs/guide/copying", before: fillDemo + moreFiles, want: "report"},
	{file: "docs/guide/quotas", before: "mkdir -p mnt/work/team/a", want: "/team/a"},
	{file: "docs/operations/tenants"},
	{file: "docs/operations/compaction"},
	{file: "docs/operations/fsck"},
	{file: "docs/operations/backup", before: saveKey + snapshotVolume, want: "restored backup"},
}

const (
	startDemo = "agentdrive up --detach; agentdrive drive create demo; agentdrive mount demo mnt/a; echo hello >mnt/a/greeting"
	saveKey   = "install -D data/cluster.key saved/cluster.key"
	fillDemo  = `mkdir dataset mnt/a/out mnt/a/src; echo a | tee dataset/report mnt/a/out/report.pdf mnt/a/src/main.go
		agentdrive drive snapshot demo monday`
	moreFiles      = "; mkdir app src model mnt/try-1/dist; echo a | tee mnt/try-1/dist/app.js app/main.go src/main.go mnt/a/out/data.csv mnt/a/run.log"
	snapshotVolume = "; agentdrive volume snapshot db monday"
)

var (
	manualBlock     = regexp.MustCompile("(?ms)^```sh\n(.*?)^```|^((?:    [^\n]*\n)+)")
	indentedCommand = regexp.MustCompile(`(?m)^    (bin/agentdrive|agentdrive|install) .*\n`)
	// These blocks and lines need sandboxes, S3, a virtual machine, a terminal or a failure, or never return.
	skippedBlock = regexp.MustCompile(`npm install|--nbd|discard-log`)
	needsMore    = regexp.MustCompile(`(?m)^.*(\bmake |\bsandbox |\bimage |s3://|--erasure|kill -9|mnt/b\b|agentdrive (up|top) *(#.*)?$).*\n`)
	inTestDir    = strings.NewReplacer("bin/agentdrive mount work /mnt/alpha", "mkdir -p mnt/work/projects/alpha; agentdrive mount work mnt/alpha",
		"bin/agentdrive", "agentdrive", " /mnt/", " mnt/", " /srv/", " srv/", " [--backup ID]", "", "--gitignore . ", "--gitignore app ")
)

// commandsOf returns the commands of a page that one host can run.
func commandsOf(t *testing.T, release, file string) (script string) {
	text, _, _ := strings.Cut(must(t, "../../..", "git", "show", release+":"+file+".md"), "\n## Three hosts")
	for _, m := range manualBlock.FindAllStringSubmatch(text, -1) {
		if !skippedBlock.MatchString(m[0]) {
			commands := m[1] + strings.Join(indentedCommand.FindAllString(m[2], -1), "")
			script += inTestDir.Replace(needsMore.ReplaceAllString(commands, ""))
		}
	}
	if script == "" {
		t.Fatalf("%s of release %s has no commands", file, release)
	}
	return script
}

// runScript runs shell commands with the new binary in the cluster's directory.
func runScript(t *testing.T, c *cluster.Cluster, script string) cluster.Result {
	t.Helper()
	env := []string{"AGENTDRIVE_NO_CONTROLPLANE=1", "BIN=" + filepath.Dir(binary)}
	r := cluster.Exec(t.Context(), c.Root, 5*time.Minute, env, "bash", "-exc", "PATH=$BIN:$PATH\n"+script)
	if r.Code != 0 {
		t.Fatal(r)
	}
	return r
}

func followManual(t *testing.T, release string) {
	cluster.Need(t, "git", "mkfs.ext4")
	need.Loop(t)
	c := cluster.New(t, cluster.Options{Bin: binary})
	t.Cleanup(func() {
		c.Run("down", "--force")
		c.Run("down", "--force", "--data", "new")
	})
	for _, page := range manuals[release] {
		r := runScript(t, c, page.before+"\n"+commandsOf(t, release, page.file))
		if !strings.Contains(r.Stdout, page.want) {
			t.Errorf("%s: want %q: %v", page.file, page.want, r)
		}
	}
}

// A backup needs no key that was only in the data directory. One that the operator keeps still encrypts.
func TestBackupOutlivesDataDirectory(t *testing.T) {
	cluster.Need(t)
	c := cluster.New(t, cluster.Options{Bin: binary})
	t.Cleanup(func() { c.Run("down", "--force") })
	runScript(t, c, `agentdrive up --detach; agentdrive drive create demo; yes secret | head -c 100000 >file; agentdrive cp file demo:/
		cp data/cluster.key saved.key; agentdrive key other.key`)
	for _, b := range []struct{ args, note string }{
		{"plain", "NOT encrypted"},
		{"plain-2 --key data/cluster.key", "NOT encrypted"},
		{"plain-3 --key saved.key --generated-key", "NOT encrypted"},
		{"sealed --key saved.key", "the backup is encrypted"},
		{"sealed", "the backup is encrypted"},
		{"sealed-2 --backup-key other.key", "the backup is encrypted"},
	} {
		if r := runScript(t, c, "agentdrive backup "+b.args); !strings.Contains(r.Stderr, b.note) {
			t.Errorf("want %q: %v", b.note, r)
		}
	}
	runScript(t, c, `test -z "$(grep -rl secret sealed sealed-2)"
		agentdrive down; rm -r data; agentdrive up --detach
		agentdrive restore plain; agentdrive cp demo:/file copy; cmp file copy
		agentdrive restore plain --verify-only --backup-key saved.key
		agentdrive restore sealed --drive demo --to second --backup-key saved.key`)
	wantFailure(t, c.Run("restore", "plain", "--verify-only", "--backup-key", "other.key"), "nothing shows that it was made with this key")
}
