package builder

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder/buildstep"
)

// helper returns the command line for an action of package buildstep.
func helper(action string, args ...string) []string {
	return append([]string{path.Join(node.InsideDir, buildstep.Command), buildstep.Command, action}, args...)
}

// commandLine returns the arguments of RUN, CMD or ENTRYPOINT.
func (s *stage) commandLine(c instructions.ShellDependantCmdLine) []string {
	args := c.CmdLine
	if len(c.Files) > 0 {
		args = heredocScript(c)
	}
	if !c.PrependShell || len(args) == 0 {
		return append([]string{}, args...)
	} else if len(s.shell) == 0 {
		return append([]string{"/bin/sh", "-c"}, args...)
	}
	return slices.Concat(s.shell, args)
}

// mount is a --mount flag.
type mount struct {
	*instructions.Mount
	from    string   // may have variables, which BuildKit refuses
	options []string // that only buildah has
}

var buildahOption = regexp.MustCompile(`^([zZU]|no(suid|dev|exec)|r?(shared|private|slave)|tmpcopyup|(bind-|tmpfs-|consistency).*)$`)

// takeRunFlags removes from step what BuildKit's parser does not know, and returns that part of each mount.
func takeRunFlags(step *parser.Node) (mounts []mount, _ error) {
	step.Flags = slices.DeleteFunc(step.Flags, func(flag string) bool { return flag == "--security=sandbox" })
	for i, flag := range step.Flags {
		switch name, value, _ := strings.Cut(flag, "="); {
		case name == "--security" || name == "--device":
			return nil, fmt.Errorf("a build step cannot have %s; remove the flag, or run the command when the sandbox starts", flag)
		case flag == "--network=none":
			return nil, errors.New("a build step cannot have --network=none; remove the flag, and use the command's own offline option")
		case name == "--mount":
			var m mount
			rest := []string{"type=bind"} // the default, so that the list is not empty
			for field := range strings.SplitSeq(value, ",") {
				if buildahOption.MatchString(field) {
					m.options = append(m.options, field)
				} else if from, ok := strings.CutPrefix(field, "from="); ok {
					m.from = from
				} else {
					rest = append(rest, field)
				}
			}
			mounts, step.Flags[i] = append(mounts, m), "--mount="+strings.Join(rest, ",")
		}
	}
	return mounts, nil
}

func (s *stage) run(step *parser.Node) error {
	mounts, err := takeRunFlags(step)
	if err != nil {
		return err
	}
	command, err := instructions.ParseCommand(step)
	c, ok := command.(*instructions.RunCommand)
	if err != nil || !ok {
		return err
	}
	if err := c.Expand(s.word); err != nil {
		return err
	}
	for i, m := range instructions.GetMounts(c) {
		if m.Required {
			return errors.New("a build has no secrets and no ssh agent; remove the mount, and pass the value with ARG and .env.build")
		}
		mounts[i].Mount = m
	}
	flags, err := s.mountFlags(slices.DeleteFunc(mounts, func(m mount) bool {
		return m.Type == instructions.MountTypeSecret || m.Type == instructions.MountTypeSSH
	}))
	if err != nil {
		return err
	}
	var shadowed []string // buildah prefers ENV to a later ARG
	for _, name := range slices.Sorted(maps.Keys(s.imageEnv)) {
		if value := s.variables[name]; value != s.imageEnv[name] {
			shadowed = append(shadowed, name+"="+value)
		}
	}
	args := s.commandLine(c.ShellDependantCmdLine)
	text := execForm(args...)
	if len(args) == 0 {
		return nil
	} else if len(shadowed) > 0 || !s.isRoot() {
		text = execForm(helper("run", slices.Concat(shadowed, []string{"--"}, args)...)...)
	} else if c.PrependShell && s.shell == nil && len(c.Files) == 0 && !strings.HasSuffix(args[2], `\`) {
		text = args[2] // easier to read in the log
	}
	s.dirIsDue = false
	s.emit(slices.Concat([]string{"RUN"}, flags, []string{text})...)
	return s.spend(len(text) + 10*len(s.imageEnv))
}

// mountFlags also emits the steps that prepare the mounts.
func (s *stage) mountFlags(mounts []mount) (flags []string, _ error) {
	for _, m := range mounts {
		if m.Target = s.absolute(m.Target); m.Target == "/" || strings.Contains(m.Target+m.Source, ",") {
			return nil, errors.New("a mount needs a target below /, and paths without commas; write for example target=/src")
		}
	}
	slices.SortStableFunc(mounts, func(a, b mount) int { return strings.Compare(a.Target+"/", b.Target+"/") })
	var linked []string
	for _, m := range mounts {
		target := m.Target
		if n := len(linked); n > 0 && strings.HasPrefix(target, linked[n-1]+"/") {
			target = buildstep.Link(n-1, target)
		} else if !strings.HasPrefix(node.InsideDir, target+"/") { // through a link, it would cover that directory
			linked, target = append(linked, target), buildstep.Link(n, target)
		}
		options, err := s.mountOptions(m)
		if err != nil {
			return nil, err
		}
		if m.ReadOnly {
			options += ",ro"
		}
		flags = append(flags, s.flag("mount", strings.Join(append([]string{options, "target=" + target}, m.options...), ",")))
	}
	if len(mounts) > 0 {
		s.asRoot(helper("link", linked...))
	}
	return flags, nil
}

func (s *stage) mountOptions(m mount) (string, error) {
	from, source := cmp.Or(m.from, m.From), path.Join("/", m.Source)
	switch {
	case m.Type == instructions.MountTypeTmpfs && m.SizeLimit > 0:
		return fmt.Sprint("type=tmpfs,tmpfs-size=", m.SizeLimit), nil
	case m.Type == instructions.MountTypeTmpfs:
		return "type=tmpfs", nil
	case m.Type == instructions.MountTypeCache && from == "":
		uid, gid, mode := *cmp.Or(m.UID, new(uint64)), *cmp.Or(m.GID, new(uint64)), *cmp.Or(m.Mode, new(uint64(0o755)))
		id := sha256.Sum256(fmt.Append(nil, cmp.Or(m.CacheID, m.Target), source, uid, gid, mode))
		options := fmt.Sprintf("type=cache,id=%.6x,uid=%d,gid=%d,mode=%o", id, uid, gid, mode)
		if mode&0o022 != 0 && !s.isRoot() {
			options += ",U" // buildah's umask clears those bits, so the step's user becomes the owner
		}
		return options, nil
	}
	// buildah's layer cache ignores what is mounted, but not what is copied. The action "link" removes the copy.
	key := fmt.Sprintf("%s/mounted/%d/", buildstep.Dir, len(s.lines))
	if from == "" {
		s.emitCopy("COPY", nil, relative(source), key)
		if !m.ReadOnly {
			return "type=bind,rw,source=/in,from=" + s.addStage("", "scratch", "COPY "+s.copyArguments(relative(source), "/in")), nil
		}
		return "type=bind,source=" + source, nil
	}
	other, err := s.resolve(from)
	if err != nil {
		return "", err
	}
	if other.steps != nil { // the name of an image already depends on its content
		s.emitCopy("COPY", []string{"--from=" + other.name}, source, key)
	}
	if !m.ReadOnly {
		return "type=bind,rw,source=" + source + ",from=" + s.addStage("", other.name), nil
	}
	return "type=bind,source=" + source + ",from=" + other.name, nil
}
