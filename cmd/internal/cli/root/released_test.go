package root

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/testing/need"
)

// parseOnly parses a command line without running the command.
func parseOnly(args, env []string) (*cli.Command, *cli.Input, error) {
	return parse(&cli.App{Env: env, Stdout: io.Discard, Stderr: io.Discard}, args)
}

// flagText returns the value of a flag in its canonical form.
func flagText(in *cli.Input, name string) string {
	return in.Flags[slices.IndexFunc(in.Flags, func(f *cli.FlagValue) bool { return f.Name == name })].String()
}

var recordRelease = flag.String("record", "", "record the command line under this release name")

// Every command, flag, shorthand, variable and default of each release still works.
func TestReleasedCommandLine(t *testing.T) {
	need.Time(t)
	if *recordRelease != "" {
		text := describeCommandLine(*recordRelease)
		if err := os.WriteFile("testdata/release-"+*recordRelease+".txt", []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	files, err := filepath.Glob("testdata/release-*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no recorded releases: %v", err)
	}
	checked := map[string]bool{}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) { checkReleasedCommands(t, file, checked) })
	}
}

// describeCommandLine lists the command table in the format of testdata/release-*.txt.
func describeCommandLine(release string) string {
	samples := map[cli.Type]string{
		cli.Text: "text", cli.Number: "7", cli.Duration: "1m30s 7d", cli.Address: "h:1", cli.Addrs: "h:1,[::1]:2",
		cli.Size: "10GiB 2TB 5 none", cli.Count: "5 none", cli.Pair: "a=b", cli.Mebibytes: "7 2G", cli.List: "text",
	}
	var out strings.Builder
	fmt.Fprintf(&out, "# The command line of release %s. Lines are never changed or removed.\n", release)
	out.WriteString("# command|NAME|MIN ARGS|MAX ARGS\n")
	out.WriteString("# flag|COMMAND|NAME|SHORTHAND|VARIABLE|DEFAULT|VALUES THAT IT ACCEPTS (none: boolean)\n")
	for _, c := range Commands() {
		least, most := 0, len(c.Args)
		for _, arg := range c.Args {
			if !arg.Optional {
				least++
			}
			if arg.Many {
				most = 9
			}
		}
		fmt.Fprintf(&out, "command|%s|%d|%d\n", c.Name, least, most)
		for _, f := range append(slices.Clone(c.Flags), new(cli.Input).JSONFlag()) {
			values := cmp.Or(samples[f.To.Type], strings.Join(f.To.Choices, " "))
			if f.To.Type == cli.Text && strings.HasPrefix(f.Value, "TIME") { // a point in time
				values = "90m 2026-03-01 2026-03-01T10:42:00Z"
			} else if f.Value == "ours|theirs" {
				values = "ours theirs"
			}
			fmt.Fprintf(&out, "flag|%s|%s|%s|%s|%s|%s\n", c.Name, f.Name, f.Short, f.Env(), f.Default, values)
		}
	}
	return out.String()
}

// checkReleasedCommands checks one record. Parsing is slow, so checked holds the flags
// that were already tried with the same definition and the same record.
func checkReleasedCommands(t *testing.T, file string, checked map[string]bool) {
	recorded, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var line []string // the current command, with its required arguments
	for entry := range strings.Lines(string(recorded)) {
		switch f := strings.Split(strings.TrimSpace(entry), "|"); {
		case strings.HasPrefix(entry, "#"):
		case f[1] == "help":
			if r := runApp(fakeDeps(), nil, "help", "drive", "create", "--json"); r.code != 0 || r.out == "" {
				t.Error(r)
			}
		case f[0] == "command":
			for _, count := range []string{f[3], f[2]} {
				n, err := strconv.Atoi(count)
				if err != nil {
					t.Fatal(err)
				}
				line = append(strings.Fields(f[1]), slices.Repeat([]string{"x"}, n)...)
				if c, in, err := parseOnly(line, nil); c == nil || c.Name != f[1] || len(in.Args) != n {
					t.Fatalf("%v: %v", line, err)
				}
			}
		default:
			c := find(f[1])
			i := slices.IndexFunc(c.AllFlags(), func(now cli.Flag) bool { return now.Name == f[2] })
			if i < 0 {
				t.Errorf("%s has lost --%s", f[1], f[2])
				continue
			}
			now := c.AllFlags()[i]
			key := fmt.Sprint(f[2:], c.Hidden, now.Short, now.Env(), now.Default, now.To.Type, now.To.Choices)
			if checked[key] {
				continue
			}
			checked[key] = true
			checkReleasedFlag(t, line, cli.Flag{Name: f[2], Short: f[3], Default: f[5], To: cli.Value{Choices: strings.Fields(f[6])}}, f[4])
		}
	}
}

// checkReleasedFlag sets f to each of f.To.Choices in every way that the release accepted.
func checkReleasedFlag(t *testing.T, line []string, f cli.Flag, variable string) {
	value := func(args []string, env ...string) string {
		_, in, err := parseOnly(args, env)
		if in == nil {
			t.Fatalf("%v %v: %v", env, args, err)
		}
		return flagText(in, f.Name)
	}
	got := value(line)
	if f.Name == "regions" && !strings.Contains(f.Default, "=") { // the default region may gain aliases
		got, _, _ = strings.Cut(got, "=")
	}
	if f.Name == "cache-size" { // the cache was off, and is now automatic; it changes no result
		f.Default = ""
	}
	if f.Name == "inotify" && line[0] == "mount" { // events were off, and are now on; see docs/operations/upgrades.md
		f.Default = "true"
	}
	if got != f.Default {
		t.Errorf("%v: the default of --%s is %q, was %q", line, f.Name, got, f.Default)
	}
	samples := f.To.Choices
	if len(samples) == 0 {
		samples = []string{"yes"}
	}
	for _, sample := range samples {
		want := value(slices.Concat(line, []string{"--" + f.Name + "=" + sample}))
		for _, name := range []string{"--" + f.Name, "-" + f.Short} {
			flag := []string{name}
			if len(f.To.Choices) > 0 {
				flag = append(flag, sample)
			}
			// Before the command, -l has always been --label, and -n has always been --lines.
			alsoBefore := (name != "-l" || f.Name == "label") && (name != "-n" || f.Name == "lines")
			if name != "-" && (want == "" || value(slices.Concat(line, flag)) != want || alsoBefore && value(slices.Concat(flag, line)) != want) {
				t.Errorf("%v: %v does not give %q", line, flag, want)
			}
		}
		if c, _, _ := parseOnly(line, nil); variable != "" && !c.Hidden && value(line, variable+"="+sample) != want {
			t.Errorf("%v: %s=%s does not give %q", line, variable, sample, want)
		}
	}
}
