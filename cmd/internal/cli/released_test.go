package cli

import (
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// parseOnly parses a command line without running the command.
func parseOnly(args, env []string) (*Command, *Input, error) {
	return (&App{Env: env, Stdout: io.Discard, Stderr: io.Discard}).parse(args)
}

// Every command, flag, shorthand, variable and default of the release still works.
func TestReleasedCommandLine(t *testing.T) {
	recorded, err := os.ReadFile("testdata/released.txt")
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
			checkReleasedFlag(t, line, Flag{Name: f[2], Short: f[3], Default: f[5], Choices: strings.Fields(f[6])}, f[4])
		}
	}
}

// checkReleasedFlag sets f to each of f.Choices in every way that the release accepted.
func checkReleasedFlag(t *testing.T, line []string, f Flag, variable string) {
	value := func(args []string, env ...string) string {
		_, in, err := parseOnly(args, env)
		if in == nil {
			t.Fatalf("%v %v: %v", env, args, err)
		}
		return in.values[f.Name]
	}
	got := value(line)
	if f.Name == "regions" { // the default region may gain aliases
		got, _, _ = strings.Cut(got, "=")
	}
	if got != f.Default {
		t.Errorf("%v: the default of --%s is %q, was %q", line, f.Name, got, f.Default)
	}
	samples := f.Choices
	if len(samples) == 0 {
		samples = []string{"yes"}
	}
	for _, sample := range samples {
		want := value(slices.Concat(line, []string{"--" + f.Name + "=" + sample}))
		for _, name := range []string{"--" + f.Name, "-" + f.Short} {
			flag := []string{name}
			if len(f.Choices) > 0 {
				flag = append(flag, sample)
			}
			if name != "-" && (want == "" || value(slices.Concat(line, flag)) != want || value(slices.Concat(flag, line)) != want) {
				t.Errorf("%v: %v does not give %q", line, flag, want)
			}
		}
		if c, _, _ := parseOnly(line, nil); variable != "" && !c.Hidden && value(line, variable+"="+sample) != want {
			t.Errorf("%v: %s=%s does not give %q", line, variable, sample, want)
		}
	}
}
