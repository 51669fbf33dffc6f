package builder

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/parser"
)

// heredocContext names the additional build context that has the heredocFiles.
const heredocContext = "agentdrive-heredocs"

// heredocFiles are contents by path. A path has the hash of its content, so the layer cache notices a change.
type heredocFiles map[string]string

func (f heredocFiles) add(name, content string) string {
	file := fmt.Sprintf("%.12x/%s", sha256.Sum256([]byte(content)), name)
	f[file] = content
	return file
}

func (f heredocFiles) write(dir string) error {
	for name, content := range f {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(file, []byte(content), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// replace returns the same step without heredocs, which buildah lacks before version 1.33.
func (f heredocFiles) replace(step *parser.Node, shell []string) (_ string, err error) {
	var args []string
	head := slices.Concat([]string{"RUN"}, step.Flags)
	switch strings.ToUpper(step.Value) {
	case "RUN":
		if shell == nil {
			shell = []string{"/bin/sh", "-c"}
		}
		args = slices.Concat(shell, heredocScript(step))
	case "COPY", "ADD":
		head = slices.Concat([]string{"COPY", "--from=" + heredocContext}, step.Flags)
		args, err = f.copyArguments(step)
	default:
		err = fmt.Errorf("%s cannot have a heredoc; put the text into a file", step.Value)
	}
	var line strings.Builder
	list := json.NewEncoder(&line)
	list.SetEscapeHTML(false) // the log shows the step
	_ = list.Encode(args)     // strings always encode
	return strings.Join(head, " ") + " " + strings.TrimSpace(line.String()), err
}

// runProgram runs its first argument, which starts with #!, as a file.
const runProgram = `f=/tmp/.heredoc; printf %s "$1" >$f && read -r line <$f && ${line#??} $f && rm -f $f`

// heredocScript returns the arguments for the shell of a RUN step.
func heredocScript(step *parser.Node) []string {
	script := strings.Join(arguments(step), " ")
	if !onlyHeredoc.MatchString(script) { // the shell reads the heredocs
		for _, doc := range step.Heredocs {
			script += "\n" + doc.Content + doc.Name
		}
		return []string{script + "\n"}
	}
	script = content(step.Heredocs[0])
	if strings.HasPrefix(script, "#!") {
		return []string{runProgram, "sh", script}
	}
	return []string{script}
}

var (
	onlyHeredoc = regexp.MustCompile(`^<<-?\s*\S+$`)
	expansion   = regexp.MustCompile(`\$[\w{]|\\\$`)
)

func (f heredocFiles) copyArguments(step *parser.Node) (args []string, _ error) {
	words := slices.DeleteFunc(arguments(step), func(word string) bool { return word == "<<" || word == "<<-" })
	if len(words) != len(step.Heredocs)+1 {
		return nil, errors.New("give only heredocs and a destination; copy other files in a step of their own")
	}
	for _, doc := range step.Heredocs {
		if doc.Expand && expansion.MatchString(doc.Content) {
			return nil, fmt.Errorf("a copied heredoc cannot expand variables; write <<'%[1]s' to keep the text as it is, or RUN cat >FILE <<%[1]s", doc.Name)
		}
		if !filepath.IsLocal(doc.Name) {
			return nil, fmt.Errorf("the heredoc's name %.40q is not a file name", doc.Name)
		}
		args = append(args, f.add(doc.Name, content(doc)))
	}
	return append(args, words[len(words)-1]), nil
}

func content(doc parser.Heredoc) string {
	if doc.Chomp {
		return parser.ChompHeredocContent(doc.Content)
	}
	return doc.Content
}

func arguments(step *parser.Node) (words []string) {
	for word := step.Next; word != nil; word = word.Next {
		words = append(words, word.Value)
	}
	return words
}
