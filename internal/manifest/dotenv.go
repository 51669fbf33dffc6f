package manifest

import (
	"fmt"
	"regexp"
	"strings"

	"agentdrive/internal/errs"
)

// A .env file is usually written for Node.js or python-dotenv, so a value means what it means to both.
// Go's libraries follow the shell instead, and turn the password pa$$W0RD into pa$.

var (
	envBlank     = regexp.MustCompile(`^(?:[\s\pZ]|#.*)*`)
	envStatement = regexp.MustCompile(`^(?:export[ \t]+)?([\pL\pN_.][\pL\pN_.\- ]*?)[ \t]*[=:]` +
		`(?:[ \t]*('(?:\\'|[^'])*'|"(?:\\(?s:.)|[^"\\])*")|([ \t]*(?:[^'" \t\n].*)?)\n)`)
	envComment = regexp.MustCompile(`[\s\pZ]#.*`)
	envSpecial = regexp.MustCompile(`\\.|\$\{[^}]*\}|\$[A-Z0-9_]+`)
	envEscapes = map[string]string{`\n`: "\n", `\r`: "\r", `\"`: `"`, `\'`: `'`, `\\`: `\`}
)

// ParseEnv reads a .env file. Its warnings and errors never quote a value, which is secret.
func ParseEnv(file string, data []byte) (vars map[string]string, warnings []string, _ error) {
	data, err := decodeText(file, data)
	if err != nil {
		return nil, nil, err
	}
	rest, line := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data))+"\n", 1
	skip := func(text string) { rest, line = rest[len(text):], line+strings.Count(text, "\n") }
	vars, size := map[string]string{}, 0
	for skip(envBlank.FindString(rest)); rest != ""; skip(envBlank.FindString(rest)) {
		match := envStatement.FindStringSubmatch(rest)
		if match == nil {
			return nil, nil, errs.E("", errs.Invalid, fmt.Sprintf("%s:%d: expected NAME=VALUE, with matching quotes if any", file, line), nil)
		}
		name, quoted := match[1], match[2]
		var doubt string
		switch {
		case quoted == "":
			vars[name], doubt = expand(strings.TrimSpace(envComment.ReplaceAllString(match[3], "")), vars, nil)
		case quoted[0] == '"':
			vars[name], doubt = expand(quoted[1:len(quoted)-1], vars, envEscapes)
		default:
			vars[name] = quoted[1 : len(quoted)-1]
		}
		if size += len(vars[name]); size > MaxBytes {
			return nil, nil, errs.E("", errs.Invalid, fmt.Sprintf("%s:%d: the values have more than %d bytes; put large values in files", file, line, MaxBytes), nil)
		}
		if doubt != "" && len(warnings) < maxWarnings {
			warnings = append(warnings, fmt.Sprintf("%s:%d: in %s, %s; single quotes keep a value as it is written", file, line, name, doubt))
		}
		skip(match[0])
	}
	return vars, warnings, nil
}

// expand replaces escapes, and references to earlier variables. doubt describes a replacement that the
// author may not expect. $NAME and \$ are replaced because files that were written for bl rely on that.
func expand(text string, vars, escapes map[string]string) (value, doubt string) {
	inserted := 0
	value = envSpecial.ReplaceAllStringFunc(text, func(special string) string {
		if escaped, ok := escapes[special]; ok {
			return escaped
		}
		name, fallback, hasFallback := strings.Cut(strings.Trim(special, "${}"), ":-")
		earlier, isSet := vars[name]
		switch braced := strings.HasPrefix(special, "${"); {
		case special == `\$`:
			doubt = `\$ is read as $`
			return "$"
		case !isSet && !braced, inserted > MaxBytes: // the caller refuses such a size
			return special
		case !isSet && hasFallback:
			return fallback
		case !isSet:
			doubt = "${...} is left out, because no earlier line sets that variable"
		case !braced:
			doubt = fmt.Sprintf("$%s is replaced by that variable (write ${%[1]s} if you mean that)", name)
		}
		inserted += len(earlier)
		return earlier
	})
	return value, doubt
}
