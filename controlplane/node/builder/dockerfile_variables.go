package builder

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/moby/buildkit/frontend/dockerfile/shell"

	"agentdrive/controlplane/node"
)

// maxExpansion bounds the bytes that one Dockerfile expands to, because that happens in the control plane.
const maxExpansion = 32 << 20

// expander substitutes variables within maxExpansion. It is the shell.EnvGetter of the current word.
type expander struct {
	escape rune
	spent  int
	values map[string]string
	growth int // the most by which the word's ${NAME//a/b} can multiply a length
}

func (e *expander) spend(bytes int) error {
	if e.spent += bytes; e.spent > maxExpansion {
		return fmt.Errorf("the Dockerfile expands to more than %d MiB; put large values into files", maxExpansion>>20)
	}
	return nil
}

// Get implements shell.EnvGetter.
func (e *expander) Get(name string) (string, bool) {
	value, ok := e.values[name]
	if e.spend(len(value)*e.growth) != nil {
		return "", false
	}
	return value, ok
}

// Keys implements shell.EnvGetter.
func (e *expander) Keys() []string { return slices.Collect(maps.Keys(e.values)) }

var replaceAll = regexp.MustCompile(`\$\{([^${}/]*)//`)

func (e *expander) expandWith(lexer *shell.Lex, word string, values map[string]string) (string, error) {
	e.values, e.growth = values, 1
	for _, m := range replaceAll.FindAllStringSubmatch(word, -1) {
		e.growth = min(e.growth*(len(values[m[1]])+1), maxExpansion)
	}
	if err := e.spend(len(word) * e.growth); err != nil {
		return "", err
	}
	result, _, err := lexer.ProcessWord(word, e)
	return result, errors.Join(err, e.spend(0))
}

func (e *expander) expand(word string, values map[string]string) (string, error) {
	return e.expandWith(shell.NewLex(e.escape), word, values)
}

func (s *stage) word(word string) (string, error) { return s.expand(word, s.variables) }

func (t *translation) platformArgs() map[string]string {
	values := map[string]string{"TARGETSTAGE": "default"}
	for _, side := range []string{"BUILD", "TARGET"} {
		for name, value := range map[string]string{"PLATFORM": "linux/" + runtime.GOARCH, "OS": "linux", "ARCH": runtime.GOARCH, "VARIANT": "", "OSVERSION": ""} {
			if given, ok := t.args[side+name]; ok {
				value = given
			}
			values[side+name] = value
		}
	}
	return values
}

// argValue returns the value that ARG gives a variable, if any.
func (t *translation) argValue(arg instructions.KeyValuePairOptional, scope map[string]string) (value string, ok bool, err error) {
	if value, ok = t.args[arg.Key]; !ok && arg.Value != nil {
		value, err = t.expand(*arg.Value, scope)
		return value, true, err
	} else if !ok {
		value, ok = t.globals[arg.Key]
	}
	return value, ok, t.spend(len(value))
}

func (t *translation) globalArg(step *parser.Node) error {
	command, err := instructions.ParseCommand(step)
	c, ok := command.(*instructions.ArgCommand)
	if err != nil {
		return err
	} else if !ok {
		return errors.New("only ARG can come before FROM; move this line below it")
	}
	for _, arg := range c.Args {
		if value, ok, err := t.argValue(arg, t.globals); err != nil {
			return err
		} else if ok {
			t.globals[arg.Key] = value
		}
	}
	return nil
}

func (s *stage) arg(c *instructions.ArgCommand) error {
	for _, arg := range c.Args {
		value, ok, err := s.argValue(arg, s.variables)
		if err != nil {
			return err
		}
		// The operator's mirrors take precedence, because others may be out of reach.
		if ok && !slices.Contains(s.env, node.Env{Name: arg.Key, Value: s.imageEnv[arg.Key]}) {
			s.variables[arg.Key] = value
			s.declare(arg.Key, value)
		}
	}
	return nil
}

func (s *stage) declare(name, value string) {
	if given, ok := s.args[name]; ok {
		s.buildArgs[name] = given
		s.emit("ARG", name)
	} else {
		s.emit("ARG", s.literal(name)+"="+s.literal(value))
	}
}

var proxyArg = regexp.MustCompile(`^((HTTP|HTTPS|FTP|NO|ALL)_PROXY|(http|https|ftp|no|all)_proxy)$`)

// inheritVariables declares the arguments of the base stage and the predefined ones, and applies the operator's settings.
func (s *stage) inheritVariables() error {
	for _, name := range slices.Sorted(maps.Keys(s.variables)) {
		if err := s.spend(100 + len(name) + len(s.variables[name])); err != nil {
			return err
		}
		if _, ok := s.imageEnv[name]; !ok {
			s.declare(name, s.variables[name])
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.args)) {
		if proxyArg.MatchString(name) {
			s.declare(name, "")
		}
	}
	var settings instructions.KeyValuePairs
	for _, e := range s.env {
		settings = append(settings, instructions.KeyValuePair{Key: e.Name, Value: e.Value})
	}
	s.setEnv(settings)
	return s.spend(len(s.args))
}

func (s *stage) setEnv(pairs instructions.KeyValuePairs) {
	words := []string{"ENV"}
	for _, p := range pairs {
		s.imageEnv[p.Key], s.variables[p.Key] = p.Value, p.Value
		words = append(words, s.literal(p.Key)+"="+s.literal(p.Value))
	}
	if len(pairs) > 0 {
		s.emit(words...)
	}
}

// newlineArg stands for a line break, which a Dockerfile cannot quote.
const newlineArg = "AGENTDRIVE_NEWLINE"

var (
	plainWord = regexp.MustCompile(`^[\w/.*][\w/.*:@%+,=-]*$`)
	quoter    = strings.NewReplacer(`\`, `\\`, `"`, `\"`, `$`, `\$`, "\n", "${"+newlineArg+"}")
)

// literal returns a word that buildah expands to value.
func (s *stage) literal(value string) string {
	if plainWord.MatchString(value) {
		return value
	}
	if strings.Contains(value, "\n") {
		s.buildArgs[newlineArg] = "\n"
		s.emit("ARG", newlineArg)
	}
	return `"` + quoter.Replace(value) + `"`
}

// flag returns --name=value. buildah removes quotes from a flag twice.
func (s *stage) flag(name, value string) string {
	if value = s.literal(value); value[0] == '"' {
		value = `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(value) + `"`
	}
	return "--" + name + "=" + value
}
