package root

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/errs"
)

func TestParse(t *testing.T) {
	for _, tc := range []struct {
		args, env string
		want      string // selected values and arguments
	}{
		{"demo /m", "", "[demo /m] path=/ ro=false timeout=1m0s"},
		{"demo --path /x /m --read-only", "", "[demo /m] path=/x ro=true timeout=1m0s"},
		{"--path=/x --read-only=false demo /m", "AGENTDRIVE_READ_ONLY=1", "[demo /m] path=/x ro=false timeout=1m0s"},
		{"demo /m", "AGENTDRIVE_READ_ONLY=yes AGENTDRIVE_TIMEOUT=5s HOME=/", "[demo /m] path=/ ro=true timeout=5s"},
		{"--timeout 2m -- demo --path", "", "[demo --path] path=/ ro=false timeout=2m0s"},
		{"demo -", "", "[demo -] path=/ ro=false timeout=1m0s"},
	} {
		_, in, err := parseOnly(strings.Fields("mount "+tc.args), strings.Fields(tc.env))
		if err != nil {
			t.Errorf("%s: %v", tc.args, err)
			continue
		}
		got := fmt.Sprintf("%v path=%s ro=%v timeout=%v", in.Args, flagText(in, "path"), flagText(in, "read-only") == "true", in.Timeout)
		if got != tc.want {
			t.Errorf("%s: %s, want %s", tc.args, got, tc.want)
		}
	}
}

func TestUsageErrors(t *testing.T) {
	for _, tc := range []struct {
		args, env string
		wants     []string // in error or hint
	}{
		{"", "", []string{"no command", "agentdrive up"}},
		{"--jsn", "", []string{"no command"}},
		{"stauts", "", []string{`"stauts"`, "did you mean `agentdrive status`"}},
		{"stauts --help", "", []string{"agentdrive status"}},
		{"completion csh", "", []string{"zsh"}},
		{"sandbox create --drive u:/x", "", []string{"DRIVE[/PATH]=DIR"}},
		{"frobnicate", "", []string{"agentdrive help"}},
		{"drive", "", []string{"create, list, get, set, delete"}},
		{"drive crate x", "", []string{"did you mean `agentdrive drive create`"}},
		{"drive zzz", "", []string{"create, list, get, set, delete"}},
		{"drive set demo", "", []string{"--max-bytes or --max-files", "drive set --help"}},
		{"drive set demo --max-bytes 10X", "", []string{`"10X"`, "not a size"}},
		{"drive set demo --max-files 1K", "", []string{`"1K"`, "a number"}},
		{"drive create", "", []string{"needs NAME", "agentdrive drive create NAME"}},
		{"drive create a b", "", []string{`no argument "b"`}},
		{"up --detch", "", []string{"--detch", "did you mean `--detach`"}},
		{"up --nodes", "", []string{"needs an argument"}},
		{"up --nodes x", "", []string{`"x"`, "a number"}},
		{"up --nodes -1", "", []string{"not negative"}},
		{"up --nodes 2", "", []string{"--nodes 3"}},
		{"up --nodes 1 --nodes 3", "", []string{"twice"}},
		{"status --wait --for helthy", "", []string{"did you mean `healthy`"}},
		{"status --for serving", "", []string{"--wait"}},
		{"status --timeout 5", "", []string{"duration"}},
		{"status --servers localhost", "", []string{"HOST:PORT"}},
		{"status --json=maybe", "", []string{"true or false"}},
		{"version", "AGENTDRIVE_SERVRES=x", []string{"AGENTDRIVE_SERVRES", "did you mean `AGENTDRIVE_SERVERS`"}},
		{"up", "AGENTDRIVE_NODES=many", []string{"AGENTDRIVE_NODES", "a number"}},
		{"up --nodes 1", "AGENTDRIVE_NODES=many", []string{"AGENTDRIVE_NODES"}},
		{"mount demo /m --path sub", "", []string{"must begin with /"}},
		{"mount demo /m --path /a/../b", "", []string{".."}},
		{"umount /m --lazy --force", "", []string{"mutually exclusive"}},
		{"metaserver", "", []string{"--listen"}},
		{"metaserver --listen a:1", "", []string{"--id"}},
		{"metaserver --listen a:1 --id 1", "", []string{"--peers"}},
		{"metaserver --listen a:1 --id 1 --peers a", "", []string{"ID=HOST:PORT"}},
		{"metaserver --listen a:1 --id 1 --peers b:1,a:1", "", []string{"entry 2"}},
		{"metaserver --listen a:1 --id 1 --peers 1=a:1,b:1", "", []string{"every server or for none"}},
		{"metaserver --listen a:1 --id 1 --peers 2=a:1", "", []string{"does not name this server"}},
		{"metaserver --listen a:1 --id 1 --peers 1=a:1,1=b:1", "", []string{"twice"}},
		{"metaserver --listen a:1 --id 1 --peers 1=a:1 --cluster xy", "", []string{"--cluster", "hex"}},
		{"metaserver --listen a:1 --id 1 --peers 1=a:1 --copies 2", "", []string{"--copies"}},
		{"chunkserver --listen a:1 --id 1", "", []string{"--peers"}},
		{"help statsu", "", []string{"did you mean `agentdrive status`"}},
	} {
		r := runApp(fakeDeps(), strings.Fields(tc.env), strings.Fields(tc.args)...)
		if r.code != cli.ExitUsage || r.out != "" {
			t.Errorf("%s %s: %v", tc.env, tc.args, r)
		}
		for _, want := range tc.wants {
			if !strings.Contains(r.err, want) {
				t.Errorf("%s %s: stderr does not say %q: %s", tc.env, tc.args, want, r.err)
			}
		}
	}
}

// With --json, in any place or from the environment, even usage errors are
// JSON.
func TestErrorsAsJSON(t *testing.T) {
	for _, tc := range []struct{ args, env string }{
		{"up --json --detch", ""}, {"--json up --detch", ""}, {"up --detch", "AGENTDRIVE_JSON=1"}, {"--json", ""},
	} {
		r := runApp(fakeDeps(), strings.Fields(tc.env), strings.Fields(tc.args)...)
		var e cli.ErrorJSON
		(result{out: r.err}).decode(t, &e)
		if e.Kind != "usage" || e.Error == "" || e.Hint == "" || r.code != cli.ExitUsage {
			t.Errorf("%s: %v", tc.args, r)
		}
	}
}

func TestHelp(t *testing.T) {
	for _, c := range Commands() {
		for _, args := range [][]string{append(strings.Fields(c.Name), "--help"), append([]string{"-h"}, strings.Fields(c.Name)...)} {
			r := runApp(fakeDeps(), nil, args...)
			if r.code != cli.ExitDone || !strings.Contains(r.out, c.UsageLine()) {
				t.Errorf("%v: %v", args, r)
			}
		}
	}
	for args, want := range map[string]string{
		"--help": "Storage:", "help": "Storage:", "help drive": "delete", "help mount": "--read-only",
		"completion bash": "__start_agentdrive", "__complete drive cr": "create", "__complete status --for s": "serving", "drives list -h": "drive list",
		"up --timeout bad --help": "--nodes", "__complete mount --timeout $T --log-level d": "debug",
		"help environment": "AGENTDRIVE_DATA", "help drive create": "--if-not-exists", "drive set -h": "--path /",
	} {
		if r := runApp(fakeDeps(), nil, strings.Fields(args)...); r.code != cli.ExitDone || !strings.Contains(r.out, want) {
			t.Errorf("%s: %v", args, r)
		}
	}
}

func TestHelpLeadsWithTheEverydayLoop(t *testing.T) {
	firstScreen := strings.Join(strings.Split(runApp(fakeDeps(), nil, "--help").out, "\n")[:24], "\n")
	for _, want := range []string{"drive fork", "drive merge", "drive undo"} {
		if !strings.Contains(firstScreen, want) {
			t.Errorf("the first screen lacks %q:\n%s", want, firstScreen)
		}
	}
	if drive, _, _ := Tree().Find([]string{"drive"}); !drive.AllChildCommandsHaveGroup() {
		t.Errorf("a subcommand is missing from driveTopics:\n%s", drive.UsageString())
	}
}

// What the parser and the documentation take for granted about the table.
func TestTable(t *testing.T) {
	types := map[string]cli.Type{}
	names := map[string]bool{}
	var commands []*cli.Command // a new table, whose variables may be set
	for _, s := range buildSections(new(cli.Input)) {
		commands = append(commands, s.commands...)
	}
	for _, c := range commands {
		if c.Summary == "" || c.Run == nil || names[c.Name] {
			t.Errorf("%s: no summary, no Run, or twice", c.Name)
		}
		names[c.Name] = true
		words := strings.Fields(c.Name)
		for _, word := range words[:len(words)-1] {
			if groups[word].summary == "" && find(strings.Fields(c.Name)[0]) == nil {
				t.Errorf("%s: %q is not described in groups", c.Name, word)
			}
		}
		seen := map[string]bool{}
		for _, f := range c.AllFlags() {
			if seen[f.Name] || f.Short != "" && seen[f.Short] {
				t.Errorf("%s: --%s twice", c.Name, f.Name)
			}
			seen[f.Name], seen[f.Short] = true, f.Short != ""
			if (f.To.Type != cli.Bool) != (f.Value != "") || (f.To.Type == cli.Choice) != (len(f.To.Choices) > 0) || f.Help == "" != f.Hidden || f.To.Set == nil {
				t.Errorf("%s: --%s: placeholder, choices or help do not fit its type", c.Name, f.Name)
			}
			// Flags before the command are skipped by name, see requireSubcommand.
			valued, before := types[f.Name]
			if before && (valued == cli.Bool) != (f.To.Type == cli.Bool) {
				t.Errorf("%s: --%s takes a value here but not elsewhere", c.Name, f.Name)
			}
			types[f.Name] = f.To.Type
			if f.Default != "" {
				if err := f.To.Set(f.Name, f.Default); err != nil || f.To.Text() != f.Default {
					t.Errorf("%s: default of --%s: %q, %v", c.Name, f.Name, f.To.Text(), err)
				}
			}
		}
	}
	if _, _, err := parseOnly([]string{"umount", "x"}, []string{"AGENTDRIVE_FORCE=1"}); err == nil {
		t.Error("the environment can force an unmount")
	}
}

func TestReferenceIsCurrent(t *testing.T) {
	b, err := os.ReadFile("../../../../docs/reference/cli.md")
	if err != nil {
		t.Fatal(err)
	}
	if string(b) != Markdown() {
		t.Error("docs/reference/cli.md is stale: run `make generate`")
	}
}

func TestReferenceExplainsCommonFlagsOnce(t *testing.T) {
	page := Markdown()
	for _, f := range append(commonFlags(), new(cli.Input).JSONFlag(), cli.HelpFlag()) {
		if n := strings.Count(page, referenceRow(f)); n != 1 {
			t.Errorf("--%s is explained %d times", f.Name, n)
		}
	}
	// A command names its common flags, and explains a flag that only has the name of a common one.
	for name, want := range map[string]string{"drive create": "`--servers`", "server remove": "(default 24h;"} {
		var section strings.Builder
		writeReference(find(name), &section)
		if !strings.Contains(section.String(), want) {
			t.Errorf("%s lacks %s:\n%s", name, want, &section)
		}
	}
}

// No command line makes the parser panic, and what it accepts has as many
// arguments as the command takes.
func FuzzParse(f *testing.F) {
	for _, s := range []string{"up --nodes 3", "mount a b --path=/x", "drive create --", "-h", "--json=", "logs -n -f", "x -- --"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, line string) {
		c, in, err := parseOnly(strings.Fields(line), nil)
		if c != nil && len(in.Args) > len(c.Args) && !c.TakesMany() {
			t.Fatalf("%q: %d arguments", line, len(in.Args))
		}
		if err != nil && !errs.Is(err, errs.Usage) {
			t.Fatalf("%q: %v is no usage error", line, err)
		}
	})
}

func TestUnitsInFlags(t *testing.T) {
	for text, want := range map[string]int{"512": 512, "2G": 2048, "1.5gi": 1536, "1GB": 954} {
		if _, in, err := parseOnly([]string{"sandbox", "create", "--memory", text}, nil); err != nil || flagText(in, "memory") != strconv.Itoa(want) {
			t.Errorf("--memory %s: %v, %v", text, in, err)
		}
	}
	if _, in, err := parseOnly(strings.Fields("token create d --timeout 7d"), nil); err != nil || in.Timeout != 168*time.Hour {
		t.Errorf("--timeout 7d: %v, %v", in, err)
	}
}
