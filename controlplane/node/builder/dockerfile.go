package builder

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"

	"agentdrive/controlplane/node"
)

// translation evaluates a Dockerfile as BuildKit does, and writes one that gives the same result in buildah 1.28.
// It is not a security boundary: buildah cannot pull, so an image that it misses is not found.
type translation struct {
	args    map[string]string
	env     []node.Env // set in each stage
	context fs.FS
	log     io.Writer
	load    func(ref string) (name string, config v1.Config, err error)

	// The results.
	out       strings.Builder
	files     heredocFiles
	buildArgs map[string]string // values that stay out of the log
	base      string            // the loaded image from which the last stage descends, or ""

	expander
	globals map[string]string
	stages  []*stage
	written int // stages in out
}

// stage is a build stage. Its state is that after the instructions translated so far.
type stage struct {
	*translation
	steps   []*parser.Node // the first is FROM
	earlier []*stage
	alias   string // from AS
	name    string // in the result; "" until the stage is translated
	lines   []string

	image     string            // the loaded image from which it descends
	imageEnv  map[string]string // from ENV and the base
	variables map[string]string // also from ARG
	dir, user string
	shell     []string
	triggers  []string // from ONBUILD
	dirIsDue  bool     // buildah creates WORKDIR only in the next RUN or COPY, for the user at that time
}

// lineError is a refusal that already names its line.
type lineError struct{ error }

func atLine(step *parser.Node, err error) error {
	if _, named := errors.AsType[lineError](err); err == nil || named {
		return err
	}
	return lineError{fmt.Errorf("line %d of the Dockerfile: %w", step.StartLine, err)}
}

// translate leaves out the stages that the last one does not need.
func (t *translation) translate(text string) error {
	parsed, err := parser.Parse(strings.NewReader(text))
	if located, ok := errors.AsType[*parser.LocationError](err); ok && len(located.Locations) > 0 && len(located.Locations[0]) > 0 {
		return atLine(&parser.Node{StartLine: max(1, located.Locations[0][0].Start.Line)}, err)
	} else if err != nil {
		return fmt.Errorf("cannot parse the Dockerfile: %w", err)
	}
	t.escape, t.files, t.buildArgs, t.globals = parsed.EscapeToken, heredocFiles{}, map[string]string{}, t.platformArgs()
	for _, step := range parsed.AST.Children {
		if strings.EqualFold(step.Value, "FROM") {
			t.stages = append(t.stages, &stage{translation: t, earlier: t.stages})
			if words := arguments(step); len(words) == 3 && strings.EqualFold(words[1], "AS") {
				t.stages[len(t.stages)-1].alias, step.Next.Next = strings.ToLower(words[2]), nil // buildah allows more names than BuildKit
			}
		}
		if len(t.stages) > 0 {
			last := t.stages[len(t.stages)-1]
			last.steps = append(last.steps, step)
		} else if err := t.globalArg(step); err != nil {
			return atLine(step, err)
		}
	}
	if len(t.stages) == 0 {
		return errors.New("the Dockerfile has no valid FROM instruction")
	}
	last := t.stages[len(t.stages)-1]
	err = last.translateOnce()
	t.base = last.image
	if len(last.triggers) > 0 {
		fmt.Fprintln(t.log, "Warning: the image does not keep ONBUILD; repeat those instructions in Dockerfiles that start from it")
	}
	return err
}

// addStage writes a stage to the result and returns its name.
func (t *translation) addStage(alias, base string, lines ...string) string {
	name := fmt.Sprintf("%s-%d", cmp.Or(alias, "stage"), t.written)
	t.written++
	fmt.Fprintf(&t.out, "FROM %s AS %s\n", base, name)
	for _, line := range lines {
		t.out.WriteString(line + "\n")
	}
	return name
}

func (s *stage) translateOnce() error {
	if s.name != "" {
		return nil
	}
	base, err := s.from(s.steps[0])
	if err != nil {
		return atLine(s.steps[0], err)
	}
	for _, step := range s.steps[1:] {
		if err := s.instruction(step); err != nil {
			return atLine(step, err)
		}
	}
	s.createDir()
	s.name = s.addStage(s.alias, base, s.lines...)
	return nil
}

// resolve returns an earlier stage, or a stage without steps that stands for an image.
func (s *stage) resolve(word string) (*stage, error) {
	ref, err := s.expand(word, s.globals)
	if err != nil || ref == "" {
		return nil, cmp.Or(err, fmt.Errorf("%s is empty; give its ARG a value before the first FROM", word))
	}
	if err := s.spend(len(s.earlier)); err != nil {
		return nil, err
	}
	for i, other := range slices.Backward(s.earlier) {
		if other.alias == strings.ToLower(ref) || ref == strconv.Itoa(i) {
			return other, other.translateOnce()
		}
	}
	base := &stage{name: ref, imageEnv: map[string]string{"PATH": defaultPath}}
	if ref != "scratch" {
		name, config, err := s.load(ref)
		if err != nil {
			return nil, err
		}
		base.name, base.image, base.dir, base.user, base.shell, base.triggers = name, name, config.WorkingDir, config.User, config.Shell, config.OnBuild
		for _, e := range config.Env {
			name, value, _ := strings.Cut(e, "=")
			base.imageEnv[name] = value
		}
	}
	base.variables = base.imageEnv
	return base, nil
}

// from starts the stage and returns the name of its base.
func (s *stage) from(step *parser.Node) (string, error) {
	parsed, err := instructions.ParseInstruction(step)
	from, ok := parsed.(*instructions.Stage)
	if err != nil || !ok {
		return "", err
	}
	if platform, _ := s.expand(from.Platform, s.globals); platform != "" && !slices.Contains(strings.Split(platform, "/"), runtime.GOARCH) {
		fmt.Fprintf(s.log, "Warning: line %d of the Dockerfile asks for %s, but the server builds for linux/%s\n", step.StartLine, platform, runtime.GOARCH)
	}
	base, err := s.resolve(from.BaseName)
	if err != nil {
		return "", err
	}
	s.image, s.dir, s.user, s.shell = base.image, path.Join("/", base.dir), base.user, base.shell
	s.imageEnv, s.variables = maps.Clone(base.imageEnv), maps.Clone(base.variables)
	if err := s.inheritVariables(); err != nil {
		return "", err
	}
	for _, trigger := range base.triggers {
		parsed, err := parser.Parse(strings.NewReader(trigger))
		if err == nil {
			err = s.instruction(parsed.AST.Children[0])
		}
		if err != nil {
			return "", fmt.Errorf("ONBUILD %.80s: %w", trigger, err)
		}
	}
	return base.name, nil
}

func (s *stage) instruction(step *parser.Node) error {
	if err := s.spend(len(step.Original)); err != nil {
		return err
	}
	switch strings.ToUpper(step.Value) {
	case "RUN":
		return s.run(step)
	case "COPY", "ADD":
		return s.copy(step)
	}
	command, err := instructions.ParseCommand(step)
	if err != nil {
		return err
	}
	switch c := command.(type) {
	case *instructions.ArgCommand:
		return s.arg(c)
	case *instructions.EnvCommand:
		err = c.Expand(s.word)
		s.setEnv(c.Env)
	case *instructions.WorkdirCommand:
		err = c.Expand(s.word)
		s.createDir()
		s.dir, s.dirIsDue = s.absolute(c.Path), true
		s.emit("WORKDIR", s.literal(s.dir))
	case *instructions.UserCommand:
		err = c.Expand(s.word)
		s.createDir()
		s.user = numericRoot(c.User)
		s.emit("USER", s.literal(cmp.Or(s.user, "0")))
	case *instructions.VolumeCommand: // buildah would discard later changes to it
		err = c.Expand(s.word)
		s.asRoot(helper("mkdir", c.Volumes...))
	case *instructions.ShellCommand:
		s.shell = c.Shell
	case *instructions.CmdCommand:
		s.emit("CMD", execForm(s.commandLine(c.ShellDependantCmdLine)...))
	case *instructions.EntrypointCommand:
		s.emit("ENTRYPOINT", execForm(s.commandLine(c.ShellDependantCmdLine)...))
	case *instructions.OnbuildCommand:
		s.triggers = append(s.triggers, c.Expression)
	} // A node.Image has no place for EXPOSE, HEALTHCHECK, LABEL, MAINTAINER and STOPSIGNAL.
	return err
}

func (s *stage) emit(words ...string) { s.lines = append(s.lines, strings.Join(words, " ")) }

func (s *stage) absolute(name string) string {
	if path.IsAbs(name) {
		return path.Clean(name)
	}
	return path.Join(s.dir, name)
}

// numericRoot replaces root in USER[:GROUP] by 0, because Docker needs no /etc/passwd for it.
func numericRoot(owner string) string {
	names := strings.Split(owner, ":")
	for i, name := range names {
		if name == "root" {
			names[i] = "0"
		}
	}
	return strings.Join(names, ":")
}

func (s *stage) isRoot() bool {
	name, _, _ := strings.Cut(s.user, ":")
	return name == "" || name == "0" || name == "root"
}

// createDir has buildah create the working directory now, if that is still to do.
func (s *stage) createDir() {
	if s.dirIsDue {
		s.dirIsDue = false
		s.emit("RUN", execForm(helper("mkdir")...))
	}
}

func (s *stage) asRoot(command []string) {
	if s.isRoot() {
		s.dirIsDue = false
	} else {
		s.createDir()
		s.emit("USER 0:0")
		defer s.emit("USER", s.literal(s.user))
	}
	s.emit("RUN", execForm(command...))
}
