package builder

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/moby/buildkit/frontend/dockerfile/shell"
	mode "github.com/tonistiigi/dchapes-mode"

	"agentdrive/controlplane/node/builder/buildstep"
)

var (
	httpSource = regexp.MustCompile(`^https?://`)
	gitSource  = regexp.MustCompile(`^(git://|ssh://|git@[\w.-]+:|https?://[^?#]*\.git([?#]|$))`)
	tarSource  = regexp.MustCompile(`\.(tar|tar\.(gz|bz2|xz|zst)|tgz|tbz2?|txz)$`)
	sha256Sum  = regexp.MustCompile(`^sha256:[0-9a-f]{64}$`)
)

// copy translates COPY and ADD. It leaves out --link, which is a hint for the cache of BuildKit.
func (s *stage) copy(step *parser.Node) error {
	parents := slices.Contains(step.Flags, "--parents") || slices.Contains(step.Flags, "--parents=true")
	if strings.EqualFold(step.Value, "COPY") { // BuildKit's parser needs a build tag for this flag
		step.Flags = slices.DeleteFunc(step.Flags, func(f string) bool { return f == "--parents" || f == "--parents=true" || f == "--parents=false" })
	}
	for word := step; word.Next != nil && len(step.Heredocs) > 0; word = word.Next {
		if next := word.Next; (next.Value == "<<" || next.Value == "<<-") && next.Next != nil { // as in << EOF
			next.Value, next.Next = next.Value+next.Next.Value, next.Next.Next
		}
	}
	command, err := instructions.ParseCommand(step)
	switch c := command.(type) {
	case *instructions.CopyCommand:
		if c.Parents, err = parents, c.Expand(s.word); err == nil {
			return s.copyLocal("COPY", *c)
		}
	case *instructions.AddCommand:
		if err = c.Expand(s.word); err == nil {
			return s.add(c)
		}
	}
	return err
}

func (s *stage) add(c *instructions.AddCommand) error {
	local := instructions.CopyCommand{SourcesAndDest: c.SourcesAndDest, Chown: c.Chown, Chmod: c.Chmod, ExcludePatterns: c.ExcludePatterns}
	local.SourcePaths = nil
	unpacks := c.Unpack == nil || *c.Unpack
	if len(c.SourcePaths) > 1 {
		local.DestPath = strings.TrimSuffix(c.DestPath, "/") + "/"
	}
	for _, source := range c.SourcePaths {
		flags, err := s.ownerFlags(local, 0o600)
		switch {
		case err != nil:
			return err
		case gitSource.MatchString(source):
			return errors.New("ADD cannot clone a repository; use RUN git clone")
		case c.Checksum != "" && (!sha256Sum.MatchString(c.Checksum) || !httpSource.MatchString(source) || len(c.SourcePaths) > 1):
			return errors.New("--checksum needs one URL and a value sha256:HEX; check other files in a RUN step")
		case !httpSource.MatchString(source) && unpacks && c.Chown != "" && tarSource.MatchString(source): // buildah keeps an archive's owners
			unpacked := s.addStage("", "scratch", "ADD "+s.copyArguments(relative(source), "/in/"))
			s.emitCopy("COPY", append(flags, "--from="+unpacked), "/in", local.DestPath)
		case !httpSource.MatchString(source):
			local.SourcePaths = append(local.SourcePaths, source)
		case c.Unpack != nil && *c.Unpack:
			return errors.New("ADD cannot unpack a download; remove --unpack, and add RUN tar -xf FILE")
		case c.Checksum != "":
			checked := s.addStage("", "scratch", "ADD "+s.copyArguments(source, "/in/"), "RUN "+execForm(helper("check", "/in", c.Checksum)...))
			s.emitCopy("COPY", append(flags, "--from="+checked), "/in/*", local.DestPath)
		default:
			s.emitCopy("ADD", flags, source, local.DestPath)
		}
	}
	if !unpacks {
		return s.copyLocal("COPY", local)
	}
	return s.copyLocal("ADD", local)
}

func isSymbolic(chmod string) bool {
	_, err := strconv.ParseUint(chmod, 8, 32)
	return chmod != "" && err != nil
}

// ownerFlags returns --chown and an octal --chmod for a file that has the mode current.
func (s *stage) ownerFlags(c instructions.CopyCommand, current fs.FileMode) (flags []string, _ error) {
	if isSymbolic(c.Chmod) {
		change, err := mode.Parse(c.Chmod)
		if err != nil {
			return nil, fmt.Errorf("invalid --chmod=%s; write a mode such as 755 or u+x", c.Chmod)
		}
		c.Chmod = fmt.Sprintf("%o", buildstep.ModeBits(change.Apply(current)))
	}
	if c.Chown != "" {
		flags = append(flags, s.flag("chown", numericRoot(c.Chown)))
	}
	if c.Chmod != "" {
		flags = append(flags, "--chmod="+c.Chmod)
	}
	return flags, nil
}

// copyLocal copies heredocs, and files of the context, a stage or an image.
func (s *stage) copyLocal(keyword string, c instructions.CopyCommand) error {
	flags, err := s.ownerFlags(c, 0o644)
	if err != nil {
		return err
	}
	if err := s.copyHeredocs(c, flags); err != nil || len(c.SourcePaths) == 0 {
		return err
	}
	selection := buildstep.Selection{Root: "/in", Sources: c.SourcePaths, Exclude: c.ExcludePatterns, Parents: c.Parents}
	selection.Optional = c.Parents || strings.HasSuffix(c.DestPath, "/") || path.Base(c.DestPath) == "."
	if isSymbolic(c.Chmod) {
		selection.Chmod, flags = c.Chmod, flags[:len(flags)-1]
	}
	selects := c.Parents || len(c.ExcludePatterns) > 0 || selection.Chmod != ""
	if selects && keyword == "ADD" {
		return errors.New("ADD cannot apply --exclude or a symbolic --chmod to local files; use COPY")
	}
	var sources []string
	for _, source := range c.SourcePaths {
		sources = append(sources, relative(source))
	}
	base, steps := "scratch", []string{"COPY . /in"}
	if c.From != "" {
		other, err := s.resolve(c.From)
		if err != nil {
			return err
		}
		base, steps, selection.Root = other.name, []string{"USER 0:0"}, "/"
		selects = selects || slices.ContainsFunc(sources, buildstep.IsPattern) // buildah fails without a match, and misreads some
	} else if !selects {
		matches := s.matches(sources)
		if len(matches) == 0 {
			return nil
		}
		misread := slices.IndexFunc(matches, buildstep.IsMisread)
		if selects = misread >= 0 && keyword == "COPY"; !selects && misread >= 0 && !slices.Contains(sources, matches[misread]) {
			return fmt.Errorf("ADD cannot copy %s through a pattern; use COPY", matches[misread])
		}
	}
	if selects {
		text, _ := json.Marshal(selection) // strings always encode
		base, sources = s.addStage("", base, append(steps, "RUN "+execForm(helper("select", string(text))...))...), []string{buildstep.Selected}
	}
	if selects || c.From != "" {
		flags = append(flags, "--from="+base)
	}
	s.emitCopy(keyword, flags, append(sources, c.DestPath)...)
	return nil
}

// matches returns what the sources match in the context. It reads only one directory for each, so a pattern in a directory's name stands for itself.
func (s *stage) matches(sources []string) (all []string) {
	for _, source := range sources {
		found := []string{source}
		if buildstep.IsPattern(source) && !buildstep.IsPattern(path.Dir(source)) && s.spend(16<<10) == nil { // the next instruction reports an excess
			if names, err := fs.Glob(s.context, source); err == nil {
				found = names
			}
		}
		all = append(all, found...)
	}
	return all
}

func (s *stage) copyHeredocs(c instructions.CopyCommand, flags []string) error {
	lexer := shell.NewLex('\\')
	lexer.SkipProcessQuotes = true
	if err := c.ExpandRaw(func(text string) (string, error) { return s.expandWith(lexer, text, s.variables) }); err != nil {
		return err
	}
	var sources []string
	for _, doc := range c.SourceContents {
		if !filepath.IsLocal(doc.Path) {
			return fmt.Errorf("the heredoc's name %.40q is not a file name; use one such as EOF", doc.Path)
		}
		sources = append(sources, s.files.add(doc.Path, doc.Data))
	}
	if len(sources) > 0 {
		s.emitCopy("COPY", slices.Concat(flags, []string{"--from=" + heredocContext}), append(sources, c.DestPath)...)
	}
	return nil
}

// relative keeps a source inside its context.
func relative(source string) string { return cmp.Or(path.Join("/", source)[1:], ".") }

func (s *stage) emitCopy(keyword string, flags []string, paths ...string) {
	if s.isRoot() && !slices.ContainsFunc(flags, func(flag string) bool { return strings.HasPrefix(flag, "--chown") }) {
		s.dirIsDue = false
	}
	if last := &paths[len(paths)-1]; strings.HasSuffix(*last, "/.") { // buildah would take it for the name of a file
		*last = strings.TrimSuffix(*last, ".")
	}
	s.createDir()
	s.emit(slices.Concat([]string{keyword}, flags, []string{s.copyArguments(paths...)})...)
}

func (s *stage) copyArguments(paths ...string) string {
	var words []string
	for _, name := range paths {
		words = append(words, s.literal(name))
	}
	if slices.Equal(words, paths) {
		return strings.Join(words, " ")
	}
	return execForm(words...)
}
