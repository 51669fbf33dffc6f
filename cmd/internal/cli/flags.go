package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// Flag is one flag of a command.
type Flag struct {
	Name    string // without dashes
	Short   string // one letter, or ""
	To      Value  // the variable that receives it
	Given   *bool  // optional: set if the flag is on the command line
	Value   string // placeholder in help, like DIR
	Default string // value when absent; "" leaves the variable's zero value
	Help    string // what it does, in a few words
	NoEnv   bool   // a decision of the moment: only on the command line
	Hidden  bool   // between our own processes
}

// envPrefix begins our environment variables.
const envPrefix = "AGENTDRIVE_"

// Env is the flag's environment variable, or "".
func (f Flag) Env() string {
	if f.NoEnv || f.Hidden {
		return ""
	}
	return envPrefix + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
}

// flagValue is a flag in one command line. It implements pflag.Value.
type flagValue struct {
	Flag
	count   int // occurrences on the command line
	fromEnv bool
}

// Set implements pflag.Value.
func (v *flagValue) Set(text string) error {
	v.count++
	return v.To.set("--"+v.Name, text)
}

// String implements pflag.Value.
func (v *flagValue) String() string { return v.To.text() }

// Type implements pflag.Value. Help shows it as the placeholder.
func (v *flagValue) Type() string {
	if v.To.Type == Bool {
		return "bool"
	}
	return v.Value
}

// complete runs after parsing. If the flag was not given, it takes the flag's variable
// from env ("K=V"), or else its default.
func (v *flagValue) complete(env []string) error {
	if v.Given != nil {
		*v.Given = v.count > 0
	}
	if v.count > 0 {
		return nil
	}
	if text := lookupEnv(env, v.Env()); text != "" {
		v.fromEnv = true
		return v.To.set(v.Env(), text)
	}
	if v.Default != "" {
		return v.To.set("--"+v.Name, v.Default)
	}
	return nil
}

// lookupEnv returns the last value of a variable that is not empty.
func lookupEnv(env []string, name string) (value string) {
	for _, kv := range env {
		if text, ok := strings.CutPrefix(kv, name+"="); ok && name != "" {
			value = cmp.Or(text, value)
		}
	}
	return value
}

func usage(format string, args ...any) *errs.Error {
	return errs.E("", errs.Usage, fmt.Sprintf(format, args...), nil)
}

// seeHelp is the hint of a usage error when there is no better one.
func seeHelp(c *Command) string { return "see `agentdrive " + c.Name + " --help`" }

// completeInput fills in the flags that were not given, and checks the command line.
func (c *Command) completeInput(in *Input, env []string) error {
	for _, f := range in.flags {
		if f.count > 1 && f.To.Type != Pairs {
			return usage("--%s is given twice", f.Name).WithHint(seeHelp(c))
		}
		if err := f.complete(env); err != nil {
			return err
		}
	}
	return cmp.Or(c.checkArgs(in.Args), checkEnv(env))
}

// checkEnv refuses variables with our prefix that no command knows.
func checkEnv(env []string) error {
	var known []string
	for _, c := range Commands() {
		for _, f := range c.allFlags() {
			if f.Env() != "" {
				known = append(known, f.Env())
			}
		}
	}
	for _, kv := range env {
		name, _, _ := strings.Cut(kv, "=")
		if strings.HasPrefix(name, envPrefix) && !slices.Contains(known, name) {
			return usage("unknown environment variable %s", name).
				WithHint(suggest(name, known, "", "unset it; `agentdrive help environment` lists the known ones"))
		}
	}
	return nil
}

func (c *Command) checkArgs(args []string) error {
	need := 0
	for _, a := range c.Args {
		if !a.Optional {
			need++
		}
	}
	switch {
	case len(args) < need:
		return usage("`agentdrive %s` needs %s", c.Name, c.Args[len(args)].Name).WithHint("usage: " + c.usageLine())
	case len(args) > len(c.Args) && (len(c.Args) == 0 || !c.Args[len(c.Args)-1].Many):
		return usage("`agentdrive %s` takes no argument %q", c.Name, args[len(c.Args)]).WithHint("usage: " + c.usageLine())
	}
	return nil
}
