package builder

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/parser"

	"agentdrive/controlplane/node"
)

var (
	argLine     = regexp.MustCompile(`(?i)^ARG\s+(.*)`)
	fromLine    = regexp.MustCompile(`(?i)^FROM\s+(?:--platform=\S+\s+)?(\S+)(\s+AS\s+(\S+))?$`)
	flagsOfLine = regexp.MustCompile(`(?i)^(ADD|COPY|RUN)(\s+--\S+)+`)
	linkFlag    = regexp.MustCompile(`\s+--link(=\S+)?\b`) // only a hint for the cache of BuildKit
	fromFlag    = regexp.MustCompile(`\bfrom=[^\s,]+`)
)

// maxExpansion bounds the value of a variable in an image name.
const maxExpansion = 512

// rewriteDockerfile replaces each image in FROM, COPY --from and RUN --mount by
// what load returns for it, and sets env in each stage. It is not a security
// boundary: buildah cannot pull, so an image that it misses is not found.
// It also replaces heredocs, and adds the files that they need to files.
func rewriteDockerfile(text string, args map[string]string, env []node.Env, files heredocFiles, load func(ref string) (string, error)) (string, error) {
	parsed, err := parser.Parse(strings.NewReader(text))
	if err != nil {
		return "", fmt.Errorf("cannot parse the Dockerfile: %w", err)
	}
	lines, done := strings.SplitAfter(text+"\n", "\n"), 0
	stage, shells := "", map[string][]string{} // the SHELL of each stage
	var out strings.Builder
	var failed error
	variables, stages, count := map[string]string{}, map[string]bool{"scratch": true, heredocContext: true}, 0
	resolve := func(word string) string {
		ref := expand(word, variables)
		if failed == nil && !stages[strings.ToLower(ref)] {
			ref, failed = load(ref)
		}
		return ref
	}
	for _, step := range parsed.AST.Children {
		out.WriteString(strings.Join(lines[done:step.StartLine-1], ""))
		source, line := strings.Join(lines[step.StartLine-1:step.EndLine], ""), strings.TrimSpace(step.Original)
		done = step.EndLine
		if len(step.Heredocs) > 0 {
			if line, err = files.replace(step, shells[stage]); err != nil {
				return "", fmt.Errorf("line %d of the Dockerfile: %w", step.StartLine, err)
			}
			source = line + "\n"
		}
		if m := argLine.FindStringSubmatch(line); m != nil && count == 0 {
			for word := range strings.FieldsSeq(m[1]) {
				name, value, _ := strings.Cut(word, "=")
				variables[name] = cmp.Or(args[name], expand(value, variables))
			}
		} else if m := fromLine.FindStringSubmatch(line); m != nil {
			source = "FROM " + resolve(m[1]) + m[2] + "\n" + envInstruction(env)
			stages[strings.ToLower(m[3])], stages[strconv.Itoa(count)] = true, true
			count++
			stage = strings.ToLower(m[3])
			shells[stage] = shells[strings.ToLower(m[1])]
		} else if strings.EqualFold(step.Value, "SHELL") {
			shells[stage] = arguments(step)
		} else if flags := flagsOfLine.FindString(line); flags != "" {
			source = fromFlag.ReplaceAllStringFunc(linkFlag.ReplaceAllString(flags, ""), func(flag string) string {
				return "from=" + resolve(strings.TrimPrefix(flag, "from="))
			}) + line[len(flags):] + "\n"
		}
		out.WriteString(source)
	}
	if count == 0 {
		return "", errors.New("the Dockerfile has no valid FROM instruction")
	}
	return out.String() + strings.Join(lines[done:], ""), failed
}

// finalBase returns the image from which the last stage of a rewritten Dockerfile descends, or "" for scratch.
func finalBase(dockerfile string) (base string) {
	stages := map[string]string{}
	for line := range strings.Lines(dockerfile) {
		if m := fromLine.FindStringSubmatch(strings.TrimSpace(line)); m != nil {
			if base = m[1]; !strings.HasPrefix(base, cachePrefix) {
				base = stages[strings.ToLower(base)]
			}
			stages[strings.ToLower(m[3])] = base
		}
	}
	return base
}

// expand substitutes $NAME, ${NAME} and ${NAME:-default}.
func expand(word string, variables map[string]string) string {
	left := maxExpansion
	return os.Expand(strings.Trim(word, `"'`), func(expression string) string {
		name, fallback, _ := strings.Cut(expression, ":-")
		value := cmp.Or(variables[name], fallback)
		value = value[:min(len(value), left)]
		left -= len(value)
		return value
	})
}

func envInstruction(env []node.Env) string {
	if len(env) == 0 {
		return ""
	}
	line := "ENV"
	for _, e := range env {
		line += fmt.Sprintf(" %s=%q", e.Name, e.Value)
	}
	return line + "\n"
}
