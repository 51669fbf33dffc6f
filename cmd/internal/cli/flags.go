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
	given   []string // on the command line
	fromEnv bool
}

// Set implements pflag.Value. It leaves the parsing to complete, so that a bad value
// does not get in the way of help and completion.
func (v *flagValue) Set(text string) error {
	v.given = append(v.given, text)
	return nil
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

// complete sets the variable from the default, from env ("K=V") and from the command
// line. The last of these wins.
func (v *flagValue) complete(env []string) (err error) {
	if v.Given != nil {
		*v.Given = len(v.given) > 0
	}
	if text := lookupEnv(env, v.Env()); text != "" {
		v.fromEnv = true
		err = v.To.set(v.Env(), text)
	} else if v.Default != "" {
		err = v.To.set("--"+v.Name, v.Default)
	}
	for _, text := range v.given {
		if err == nil {
			err = v.To.set("--"+v.Name, text)
		}
	}
	return err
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
	in.env = env
	for _, f := range in.flags {
		if len(f.given) > 1 && f.To.Type != Pairs && f.To.Type != List && !f.To.repeats {
			return usage("--%s is given twice", f.Name).WithHint(seeHelp(c))
		}
		if err := f.complete(env); err != nil {
			return err
		}
	}
	if err := c.checkArgs(in.Args); err != nil {
		return err
	}
	return checkEnv(env)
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

func (c *Command) takesMany() bool {
	return slices.ContainsFunc(c.Args, func(a Arg) bool { return a.Many })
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
	case len(args) > len(c.Args) && !c.takesMany():
		return usage("`agentdrive %s` takes no argument %q", c.Name, args[len(c.Args)]).WithHint("usage: " + c.usageLine())
	}
	return nil
}
