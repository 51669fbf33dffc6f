package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/units"
)

// Type is how a flag's value is read.
type Type uint8

// The types of flags.
const (
	Bool      Type = iota // present, or =true, =false
	Text                  // any string
	Number                // integer >= 0
	Duration              // 60s, 2m, 7d
	Address               // host:port
	Addrs                 // host:port,host:port
	Choice                // one of Flag.Choices
	Size                  // bytes with a unit, or "none"
	Count                 // integer >= 0, or "none"
	Pairs                 // NAME=VALUE, can be given again and again
	Mebibytes             // a size, in MiB if it has no unit; read with Input.number
)

// Flag is one flag of a verb.
type Flag struct {
	Name    string   // without dashes
	Short   string   // one letter, or ""
	Type    Type     // how the value is read
	Value   string   // placeholder in help, like DIR
	Default string   // value when absent; "" is false, 0 or empty
	Choices []string // for Choice
	Help    string   // what it does, in a few words
	NoEnv   bool     // a decision of the moment: only on the command line
	Hidden  bool     // between our own processes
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

// Input is a parsed command line. The getters panic for a flag that the verb
// does not have.
type Input struct {
	Args    []string
	values  map[string]string
	given   map[string]bool // on the command line
	fromEnv map[string]bool
}

func (in *Input) text(name string) string {
	v, ok := in.values[name]
	if !ok {
		panic("cli: no flag --" + name)
	}
	return v
}

func (in *Input) bool(name string) bool { return in.text(name) == "true" }

func (in *Input) number(name string) int {
	n, _ := strconv.Atoi(in.text(name)) // checked by normalize; "" is 0
	return n
}

func (in *Input) duration(name string) time.Duration {
	d, _ := units.ParseDuration(in.text(name)) // checked by normalize
	return d
}

// limit gives a Size or Count, nil if there is none.
func (in *Input) limit(name string) *uint64 {
	v := in.text(name)
	if v == "" {
		return nil
	}
	n, _ := strconv.ParseUint(v, 10, 64) // checked by normalize
	return &n
}

// between pairs: no argument can hold it.
const pairEnd = "\x00"

// pairs gives the names and values of Pairs.
func (in *Input) pairs(name string) map[string]string {
	out := map[string]string{}
	for _, pair := range strings.Split(strings.TrimSuffix(in.text(name), pairEnd), pairEnd) {
		if k, v, ok := strings.Cut(pair, "="); ok {
			out[k] = v
		}
	}
	return out
}

func (in *Input) addrs(name string) []string {
	if v := in.text(name); v != "" {
		return strings.Split(v, ",")
	}
	return nil
}

func usage(format string, args ...any) *errs.Error {
	return errs.E("", errs.Usage, fmt.Sprintf(format, args...), nil)
}

// seeHelp is the hint of a usage error when there is no better one.
func seeHelp(c *Command) string { return "see `agentdrive " + c.Name + " --help`" }

// input validates the arguments and flags of c. Environment variables in env
// ("K=V") supply flags that are not given.
func (c *Command) input(args []string, given map[string]*flagValue, env []string) (*Input, error) {
	in := &Input{Args: args, values: map[string]string{}, given: map[string]bool{}, fromEnv: map[string]bool{}}
	flags := c.allFlags()
	for _, f := range flags {
		in.values[f.Name] = f.Default
	}
	if err := in.readEnv(flags, env); err != nil {
		return nil, err
	}
	for _, f := range flags {
		for i, text := range given[f.Name].values {
			if i > 0 && f.Type != Pairs {
				return nil, usage("--%s is given twice", f.Name).WithHint(seeHelp(c))
			}
			value, err := normalize(f, "--"+f.Name, text)
			if err != nil {
				return nil, err
			}
			if f.Type == Pairs {
				value = in.values[f.Name] + value
			}
			in.values[f.Name], in.given[f.Name] = value, true
		}
	}
	return in, cmp.Or(c.checkArgs(args), checkEnv(env))
}

func (in *Input) readEnv(flags []Flag, env []string) error {
	byEnv := map[string]Flag{}
	for _, f := range flags {
		if f.Env() != "" {
			byEnv[f.Env()] = f
		}
	}
	for _, kv := range env {
		name, value, _ := strings.Cut(kv, "=")
		f, ok := byEnv[name]
		if !ok || value == "" {
			continue
		}
		v, err := normalize(f, name, value)
		if err != nil {
			return err
		}
		in.values[f.Name], in.fromEnv[f.Name] = v, true
	}
	return nil
}

// checkEnv refuses variables with our prefix that no verb knows.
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

// normalize checks a value and gives its canonical form. where names the flag
// or variable in errors.
func normalize(f Flag, where, v string) (string, error) {
	bad := func(want string) error {
		return usage("%s is %q, but must be %s", where, v, want)
	}
	switch f.Type {
	case Bool:
		switch strings.ToLower(v) {
		case "true", "1", "yes", "on":
			return "true", nil
		case "false", "0", "no", "off":
			return "false", nil
		}
		return "", bad("true or false")
	case Number:
		if n, err := strconv.Atoi(v); err != nil || n < 0 {
			return "", bad("a number")
		}
	case Size, Count:
		if strings.EqualFold(v, "none") {
			return "0", nil
		}
		if _, err := strconv.ParseUint(v, 10, 64); err != nil && f.Type == Count {
			return "", bad(`a number, or "none"`)
		}
		n, err := units.ParseSize(v)
		if err != nil {
			return "", usage("%s: %v", where, err)
		}
		return strconv.FormatUint(n, 10), nil
	case Mebibytes:
		if n, err := strconv.Atoi(strings.TrimSpace(v)); err == nil && n >= 0 {
			return strconv.Itoa(n), nil
		}
		n, err := units.ParseSize(v)
		if err != nil {
			return "", bad("a number of MiB, or a size like 512M or 2G")
		}
		return strconv.FormatUint(n>>20+min(n%(1<<20), 1), 10), nil
	case Duration:
		if _, err := units.ParseDuration(v); err != nil {
			return "", usage("%s: %v", where, err)
		}
	case Address:
		if v = strings.TrimSpace(v); !validAddress(v) {
			return "", bad(f.Value)
		}
	case Addrs:
		peers, err := parseServerList(where, v)
		var addrs []string
		for _, peer := range peers {
			addrs = append(addrs, peer.Address)
		}
		return strings.Join(addrs, ","), err
	case Choice:
		if v = strings.ToLower(v); !slices.Contains(f.Choices, v) {
			return "", usage("%s is %q, but must be one of: %s", where, v, strings.Join(f.Choices, ", ")).
				WithHint(suggest(v, f.Choices, "", ""))
		}
	case Pairs:
		if name, _, ok := strings.Cut(v, "="); !ok || name == "" {
			return "", bad(f.Value)
		}
		return v + pairEnd, nil
	case Text:
	}
	return v, nil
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
