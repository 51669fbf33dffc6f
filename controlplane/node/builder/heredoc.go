package builder

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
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

// runProgram runs its first argument, which starts with #!, as a file.
const runProgram = `f=/tmp/.heredoc; printf %s "$1" >$f && read -r line <$f && ${line#??} $f && rm -f $f`

// heredocScript returns the arguments for the shell of a RUN step. buildah has no heredocs before version 1.33.
func heredocScript(c instructions.ShellDependantCmdLine) []string {
	script := strings.Join(c.CmdLine, " ")
	if !onlyHeredoc.MatchString(script) { // the shell reads the heredocs
		for _, doc := range c.Files {
			script += "\n" + doc.Data + doc.Name
		}
		return []string{script + "\n"}
	}
	script = c.Files[0].Data
	if c.Files[0].Chomp {
		script = parser.ChompHeredocContent(script)
	}
	if strings.HasPrefix(script, "#!") {
		return []string{runProgram, "sh", script}
	}
	return []string{script}
}

var onlyHeredoc = regexp.MustCompile(`^<<-?\s*\S+$`)

func arguments(step *parser.Node) (words []string) {
	for word := step.Next; word != nil; word = word.Next {
		words = append(words, word.Value)
	}
	return words
}
