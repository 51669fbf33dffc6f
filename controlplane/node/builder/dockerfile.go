package builder

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"

	"agentdrive/controlplane/node"
)

var (
	continuation = regexp.MustCompile(`\\[ \t]*\n([ \t]*(#.*)?\n)*`)
	instruction  = regexp.MustCompile(`[ \t]*#.*\n|(.*` + continuation.String() + `)*.*\n`)
	argLine      = regexp.MustCompile(`(?i)^ARG\s+(.*)`)
	fromLine     = regexp.MustCompile(`(?i)^FROM\s+(?:--platform=\S+\s+)?(\S+)(\s+AS\s+(\S+))?$`)
	flagsOfLine  = regexp.MustCompile(`(?i)^(COPY|RUN)(\s+--\S+)+`)
	fromFlag     = regexp.MustCompile(`\bfrom=[^\s,]+`)
)

// maxExpansion bounds the value of a variable in an image name.
const maxExpansion = 512

// rewriteDockerfile replaces each image in FROM, COPY --from and RUN --mount by
// what load returns for it, and sets env in each stage. It is not a security
// boundary: buildah cannot pull, so an image that it misses is not found.
func rewriteDockerfile(text string, args map[string]string, env []node.Env, load func(ref string) (string, error)) (string, error) {
	var out strings.Builder
	var failed error
	variables, stages, count := map[string]string{}, map[string]bool{"scratch": true}, 0
	resolve := func(word string) string {
		ref := expand(word, variables)
		if failed == nil && !stages[strings.ToLower(ref)] {
			ref, failed = load(ref)
		}
		return ref
	}
	for _, source := range instruction.FindAllString(text+"\n", -1) {
		line := strings.TrimSpace(continuation.ReplaceAllString(source, ""))
		if m := argLine.FindStringSubmatch(line); m != nil && count == 0 {
			for word := range strings.FieldsSeq(m[1]) {
				name, value, _ := strings.Cut(word, "=")
				variables[name] = cmp.Or(args[name], expand(value, variables))
			}
		} else if m := fromLine.FindStringSubmatch(line); m != nil {
			source = "FROM " + resolve(m[1]) + m[2] + "\n" + envInstruction(env)
			stages[strings.ToLower(m[3])], stages[strconv.Itoa(count)] = true, true
			count++
		} else if flags := flagsOfLine.FindString(line); flags != "" {
			source = fromFlag.ReplaceAllStringFunc(flags, func(flag string) string {
				return "from=" + resolve(strings.TrimPrefix(flag, "from="))
			}) + line[len(flags):] + "\n"
		}
		out.WriteString(source)
	}
	if count == 0 {
		return "", errors.New("the Dockerfile has no valid FROM instruction")
	}
	return out.String(), failed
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
