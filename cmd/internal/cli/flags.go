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

// EnvPrefix begins our environment variables.
const EnvPrefix = "AGENTDRIVE_"

// Env is the flag's environment variable, or "".
func (f Flag) Env() string {
	if f.NoEnv || f.Hidden {
		return ""
	}
	return EnvPrefix + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
}

// FlagValue is a flag in one command line. It implements pflag.Value.
type FlagValue struct {
	Flag
	Texts   []string // on the command line
	FromEnv bool
}

// Set implements pflag.Value. It leaves the parsing to complete, so that a bad value
// does not get in the way of help and completion.
func (v *FlagValue) Set(text string) error {
	v.Texts = append(v.Texts, text)
	return nil
}

// String implements pflag.Value.
func (v *FlagValue) String() string { return v.To.Text() }

// Type implements pflag.Value. Help shows it as the placeholder.
func (v *FlagValue) Type() string {
	if v.To.Type == Bool {
		return "bool"
	}
	return v.Value
}

// complete sets the variable from the default, from env ("K=V") and from the command
// line. The last of these wins.
func (v *FlagValue) complete(env []string) (err error) {
	if v.Given != nil {
		*v.Given = len(v.Texts) > 0
	}
	if text := LookupEnv(env, v.Env()); text != "" {
		v.FromEnv = true
		err = v.To.Set(v.Env(), text)
	} else if v.Default != "" {
		err = v.To.Set("--"+v.Name, v.Default)
	}
	for _, text := range v.Texts {
		if err == nil {
			err = v.To.Set("--"+v.Name, text)
		}
	}
	return err
}

// LookupEnv returns the last value of a variable that is not empty.
func LookupEnv(env []string, name string) (value string) {
	for _, kv := range env {
		if text, ok := strings.CutPrefix(kv, name+"="); ok && name != "" {
			value = cmp.Or(text, value)
		}
	}
	return value
}

// Usage returns an error of the kind errs.Usage.
func Usage(format string, args ...any) *errs.Error {
	return errs.E("", errs.Usage, fmt.Sprintf(format, args...), nil)
}

// SeeHelp is the hint of a usage error when there is no better one.
func SeeHelp(command string) string { return "see `agentdrive " + command + " --help`" }

// Complete fills in the flags that were not given, and checks the command line.
func (c *Command) Complete(in *Input, env []string) error {
	in.Env = env
	for _, f := range in.Flags {
		if len(f.Texts) > 1 && f.To.Type != Pair && f.To.Type != List && !f.To.Repeats {
			return Usage("--%s is given twice", f.Name).WithHint(SeeHelp(c.Name))
		}
		if err := f.complete(env); err != nil {
			return err
		}
	}
	return c.checkArgs(in.Args)
}

// TakesMany reports whether the last argument can be repeated.
func (c *Command) TakesMany() bool {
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
		return Usage("`agentdrive %s` needs %s", c.Name, c.Args[len(args)].Name).WithHint("usage: " + c.UsageLine())
	case len(args) > len(c.Args) && !c.TakesMany():
		return Usage("`agentdrive %s` takes no argument %q", c.Name, args[len(c.Args)]).WithHint("usage: " + c.UsageLine())
	}
	return nil
}

// TextFlag is a string flag without an environment variable.
func TextFlag(p *string, name, value, help string) Flag {
	return Flag{Name: name, To: StringVar(p), Value: value, NoEnv: true, Help: help}
}

// RegionFlag is the --region of a new resource.
func RegionFlag(p *string) Flag {
	return Flag{Name: "region", To: StringVar(p), Value: "NAME", NoEnv: true, Help: "region (default: the first configured region)"}
}
