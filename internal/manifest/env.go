package manifest

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// Variable is an environment variable of a workload.
type Variable struct {
	Name   string `json:"name"`
	Value  string `json:"value"`
	Secret bool   `json:"secret,omitempty"`
}

// reference matches $X, $secrets.X, ${X:default} and ${secrets.X:default}.
var reference = regexp.MustCompile(`^\$(?:(?:secrets\.)?([A-Za-z_]\w*)|\{\s*(?:secrets\.)?([A-Za-z_]\w*)\s*(:[^}]*)?\})$`)

// Resolve replaces each value that is a reference by the secret or, failing that,
// the environment variable that it names. It returns the workload's variables by
// name: [env], overridden by the secrets.
func (m *Manifest) Resolve(secrets, environ map[string]string) (vars []Variable, err error) {
	resolve := func(k key, value *string) (found bool) {
		match := reference.FindStringSubmatch(*value)
		if match == nil {
			return false
		}
		name := match[1] + match[2]
		for _, source := range []map[string]string{secrets, environ} {
			if *value, found = source[name]; found {
				return true
			}
		}
		*value = strings.TrimPrefix(match[3], ":")
		if match[3] == "" {
			if err == nil {
				err = k.invalid(fmt.Sprintf("%s is not set; define it in .env or the environment, or write ${%s:default}", name, name))
			}
		}
		return false
	}
	fields := map[string]*string{
		"name": &m.Name, "workspace": &m.Workspace, "region": &m.Region, "image": &m.Image, "directory": &m.Directory,
		"runtime.image": &m.Runtime.Image, "runtime.memory": &m.Runtime.Memory.text, "runtime.ttl": &m.Runtime.TTL.text,
	}
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		resolve(m.find(name, 0), fields[name])
	}
	for i := range m.Volumes {
		resolve(m.find("volumes.name", i), &m.Volumes[i].Name)
	}
	for i := range m.Triggers {
		resolve(m.find("triggers.configuration.callbackUrl", i), &m.Triggers[i].Configuration.CallbackURL)
		resolve(m.find("triggers.configuration.drive", i), &m.Triggers[i].Configuration.Drive)
	}
	for i := range m.Drives {
		resolve(m.find("drives.name", i), &m.Drives[i].Name)
	}
	vars = []Variable{}
	for name, value := range secrets {
		vars = append(vars, Variable{name, value, true})
	}
	for _, name := range slices.Sorted(maps.Keys(m.Env)) {
		if _, overridden := secrets[name]; !overridden {
			v := Variable{Name: name, Value: m.Env[name].text}
			v.Secret = resolve(m.find("env."+name, 0), &v.Value)
			vars = append(vars, v)
		}
	}
	slices.SortFunc(vars, func(a, b Variable) int { return strings.Compare(a.Name, b.Name) })
	return vars, err
}
