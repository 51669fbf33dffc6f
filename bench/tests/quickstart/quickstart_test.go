package quickstart

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// files reads and writes the files of one drive.
type files struct {
	read  func(name string) string
	write func(name, text string)
}

type opener func(t *testing.T, c *cluster.Cluster, drive string) files

func TestForkMergeUndo(t *testing.T) {
	// cluster.Build turns cgo off, and so would compile most packages again under a plain `go test`.
	bin := filepath.Join(t.TempDir(), "agentdrive")
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", bin, "agentdrive/cmd/agentdrive")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	t.Run("commands", func(t *testing.T) { forkMergeUndo(t, bin, throughCommands) })
	t.Run("printed by make up", func(t *testing.T) { runPrintedCommands(t, bin) })
	t.Run("mounts", func(t *testing.T) {
		need.FUSE(t)
		forkMergeUndo(t, bin, throughMount)
	})
}

func forkMergeUndo(t *testing.T, bin string, open opener) {
	c := cluster.Start(t, cluster.Options{Bin: bin, Nodes: 3, NoRespawn: true})
	c.Do("drive", "create", "demo")
	c.Do("drive", "set", "demo", "--history", "7d")
	demo := open(t, c, "demo")
	want := func(when, name, text string) {
		t.Helper()
		if got := demo.read(name); got != text {
			t.Fatalf("%s, %s holds %q, want %q", when, name, got, text)
		}
	}
	demo.write("greeting", "hello\n")

	for _, fork := range []string{"red", "green"} {
		c.Do("drive", "fork", "demo", fork)
		own := open(t, c, fork)
		own.write("greeting", own.read("greeting")+fork+"\n")
		if patch := c.Do("drive", "diff", fork, "--patch"); !strings.Contains(patch, " hello\n+"+fork+"\n") {
			t.Fatalf("the diff of %s:\n%s", fork, patch)
		}
	}
	want("before the merge", "greeting", "hello\n")
	c.Do("drive", "merge", "green")
	want("after the merge", "greeting", "hello\ngreen\n")

	restart := c.Kill(c.Leader())
	notes := strings.Repeat("mine\n", 20_000) // large enough for the chunk servers
	demo.write("notes", notes)
	want("under a new leader", "greeting", "hello\ngreen\n")

	c.Do("drive", "undo", "demo", "--by", "merge/green")
	want("after the undo", "greeting", "hello\n")
	want("after the undo", "notes", notes)
	restart()
	c.WaitFor("healthy")
}

func runPrintedCommands(t *testing.T, bin string) {
	_, commands, _ := strings.Cut(inDirectory(t, "../../../scripts").read("up"), "\nFork, merge and undo")
	commands = strings.ReplaceAll(strings.Split(commands, "\n\n")[1], "bin/agentdrive", bin)
	c := cluster.Start(t, cluster.Options{Bin: bin})
	c.Do("drive", "create", "demo")
	c.Do("drive", "set", "demo", "--history", "7d")
	r := cluster.Exec(t.Context(), c.Root, 2*time.Minute, []string{"AGENTDRIVE_DATA=" + c.Data}, "sh", "-ec", commands+"\n"+commands)
	if r.Code != 0 || !strings.Contains(r.Stdout, "\nidea\n") {
		t.Fatal(r)
	}
	if left := c.Do("ls", "demo:/"); strings.Contains(left, "idea") {
		t.Errorf("the undo has left %s", left)
	}
}

func throughCommands(t *testing.T, c *cluster.Cluster, drive string) files {
	dir := t.TempDir()
	return files{
		read: func(name string) string { return c.Do("cat", drive+":/"+name) },
		write: func(name, text string) {
			inDirectory(t, dir).write(name, text)
			c.Do("cp", filepath.Join(dir, name), drive+":/"+name)
		},
	}
}

func throughMount(t *testing.T, c *cluster.Cluster, drive string) files {
	return inDirectory(t, c.Mount(drive, drive))
}

func inDirectory(t *testing.T, dir string) files {
	return files{
		read: func(name string) string {
			text, err := os.ReadFile(filepath.Join(dir, name))
			if err != nil {
				t.Fatal(err)
			}
			return string(text)
		},
		write: func(name, text string) {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		},
	}
}

// `make down` removes the data directory.
func TestUpRefusesADirectoryWithOtherFiles(t *testing.T) {
	need.Programs(t, "bash")
	dir := t.TempDir()
	inDirectory(t, dir).write("mine.txt", "work")
	r := cluster.Exec(t.Context(), ".", time.Minute, []string{"DATA=" + dir}, "bash", "../../../scripts/up")
	if r.Code != 2 || !strings.Contains(r.Stderr, "holds other files") {
		t.Error(r)
	}
}
