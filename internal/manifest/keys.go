package manifest

import (
	"bytes"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2/unstable"

	"agentdrive/internal/errs"
	"agentdrive/internal/strictjson"
)

const (
	everyType = "*"
	noType    = "-"
	servers   = Agent + " " + Function
	scheduled = Agent + " " + Job
	programs  = servers + " " + Job
	workloads = Sandbox + " " + programs
)

// appliesTo lists the keys of the format, each with the types that implement it.
// An entry also covers the keys below it.
var appliesTo = map[string]string{
	"type": everyType, "name": everyType, "workspace": everyType,
	"entrypoint.dev": everyType, // only for local development
	"function":       everyType, "agent": everyType, "job": everyType, "skipRoot": everyType,

	"region": workloads, "image": workloads, "env": workloads, "entrypoint.prod": workloads, "build.args": workloads,
	"runtime.image": workloads, "runtime.memory": workloads, "runtime.ttl": Sandbox, "runtime.expires": Sandbox,
	"runtime.generation": workloads, "runtime.terminationGracePeriodSeconds": Sandbox, "runtime.storageMb": Sandbox,
	"runtime.ports.name": Sandbox, "runtime.ports.target": Sandbox, "runtime.ports.protocol": Sandbox,
	"volumes.name": workloads, "volumes.mountPath": workloads, "volumes.readOnly": workloads, "volumes.type": workloads, "volumes.sizeMb": workloads,

	"public": servers, "runtime.minScale": servers, "runtime.maxScale": servers, "runtime.transport": Function,
	"triggers.id": programs, "triggers.type": programs, "triggers.enabled": programs,
	"triggers.configuration.callbackUrl": servers, "triggers.configuration.retry": servers, "triggers.configuration.timeout": servers,
	"triggers.configuration.path": servers, "triggers.configuration.authenticationType": servers,
	"drives.name": programs, "drives.mountPath": programs, "drives.drivePath": programs, "drives.readOnly": programs,
	"drives.acl": programs, "drives.inotify": programs, "drives.noInotify": programs,

	"runtime.timeout": programs, "runtime.maxRetries": Job, "runtime.maxConcurrentTasks": Job,
	"triggers.configuration.schedule": scheduled, "triggers.configuration.tasks": scheduled,
	"triggers.schedule": scheduled, "triggers.timeout": servers,
	"triggers.configuration.drive": Job, "triggers.configuration.drivePath": Job,

	"directory": VolumeTemplate, "defaultSize": VolumeTemplate, "description": VolumeTemplate,

	"policies": programs, "integrationConnections": Function,
	// An agent can call any of these in its workspace, so the lists need no action.
	"models": Agent, "functions": Agent, "agents": Agent,

	"protocol": noType,
	"memory":   noType, "port": noType, "build.slim": noType,
	"githubRunner":        noType,
	"runtime.diskPercent": noType, "runtime.type": noType, "runtime.extraArgs": noType,
}

// essential lists the keys without which a workload would lose data or be less confined, with
// what to do instead. Other keys that a type does not implement are ignored with a warning.
var essential = map[string]string{
	"drives":   "its files would not reach the drive; remove it, and mount the drive after the deployment",
	"volumes":  "its files would not reach the volume; remove it",
	"policies": "they would not be enforced; remove it",
}

// key is one occurrence of a dotted key.
type key struct {
	name  string
	line  int  // 0 if the key is absent
	table bool // it starts a table and has no value itself
	unset bool // its value is false, "" or []
}

func (k key) String() string {
	if k.line == 0 {
		return FileName + ": " + k.name
	}
	return fmt.Sprintf("%s:%d: %.80s", FileName, k.line, k.name)
}

func (k key) invalid(problem string) error {
	return errs.E("", errs.Invalid, k.String()+": "+problem, nil)
}

func (k key) within(name string) bool {
	return strings.HasPrefix(strings.ToLower(k.name)+".", strings.ToLower(name)+".")
}

// entry returns the key's entry in appliesTo, or "".
func (k key) entry() string {
	for name := range appliesTo {
		if k.within(name) {
			return name
		}
	}
	return ""
}

// essential returns the key's entry in essential, or "".
func (k key) essential() string {
	table, _, _ := strings.Cut(strings.ToLower(k.name), ".")
	return essential[table]
}

// scanKeys lists the keys up to the first syntax error.
func scanKeys(data []byte) (keys []key) {
	const maxName = 256
	keyOf := func(parent string, n *unstable.Node) key {
		k := key{name: parent}
		for parts := n.Key(); parts.Next() && len(k.name) < maxName; {
			k.name = strings.TrimPrefix(k.name+"."+string(parts.Node().Data), ".")
			k.line = 1 + bytes.Count(data[:parts.Node().Raw.Offset], []byte("\n"))
		}
		k.name = k.name[:min(len(k.name), maxName)]
		return k
	}
	var visit func(k key, n *unstable.Node)
	visit = func(k key, n *unstable.Node) {
		if n.Kind == unstable.KeyValue {
			k, n = keyOf(k.name, n), n.Value()
		}
		children := n.Children()
		nested := children.Next()
		k.table, k.unset = n.Kind == unstable.InlineTable, len(n.Data) == 0 || string(n.Data) == "false"
		if k.table || !nested {
			keys = append(keys, k)
		}
		for ; nested; nested = children.Next() {
			visit(k, children.Node())
		}
	}
	var p unstable.Parser
	var table key
	for p.Reset(data); p.NextExpression(); {
		if n := p.Expression(); n.Kind == unstable.KeyValue {
			visit(table, n)
		} else {
			table = keyOf("", n)
			table.table = true
			keys = append(keys, table)
		}
	}
	return keys
}

const maxWarnings = 100

func (m *Manifest) warnUnknownKeys() {
	known := slices.Sorted(maps.Keys(appliesTo))
	for _, k := range slices.Compact(slices.Clone(m.keys)) {
		isParent := func(name string) bool { return key{name: name}.within(k.name) }
		if len(m.Warnings) == maxWarnings || k.table || k.entry() != "" || slices.ContainsFunc(known, isParent) {
			continue
		}
		warning := k.String() + ": unknown key, ignored"
		if advice := strictjson.Suggest(k.name, known); strings.HasSuffix(advice, "?") {
			warning += "; " + advice
		}
		m.Warnings = append(m.Warnings, warning)
	}
}

// find returns the nth occurrence of a key.
func (m *Manifest) find(name string, nth int) key {
	for _, k := range m.keys {
		if strings.EqualFold(k.name, name) {
			if nth--; nth < 0 {
				return k
			}
		}
	}
	return key{name: name}
}

// Errorf returns an errs.Invalid that names a key and its line.
func (m *Manifest) Errorf(key, format string, args ...any) error {
	return m.find(key, 0).invalid(fmt.Sprintf(format, args...))
}

// Ignore adds a warning for a key that has no effect.
func (m *Manifest) Ignore(key, why string) { m.ignore(m.find(key, 0), why) }

func (m *Manifest) ignore(k key, why string) {
	if warning := k.String() + ": ignored; " + why; len(m.Warnings) < maxWarnings && !slices.Contains(m.Warnings, warning) {
		m.Warnings = append(m.Warnings, warning)
	}
}

// Check refuses a manifest that cannot be deployed safely, and adds to Warnings.
func (m *Manifest) Check() error {
	if !slices.Contains([]string{Agent, Function, Job, Sandbox, VolumeTemplate}, m.Type) {
		return m.Errorf("type", "must be %q, %q, %q, %q or %q; other types are not implemented", Sandbox, VolumeTemplate, Agent, Function, Job)
	}
	for _, k := range m.keys {
		switch t := appliesTo[k.entry()]; {
		case k.entry() == "env" && k.table && !strings.EqualFold(k.name, "env"), k.entry() == "env" && m.isNestedVariable(k):
			return k.invalid("a variable cannot be a table; quote a name that contains dots")
		case t == "" || t == everyType || slices.Contains(strings.Fields(t), m.Type) || k.table || k.unset:
		case k.within("memory") && m.Type != VolumeTemplate:
			m.ignore(k, "move it to the [runtime] table")
		case k.essential() != "" && m.Type != VolumeTemplate:
			return k.invalid(fmt.Sprintf("not supported for type %q, so %s", m.Type, k.essential()))
		default:
			m.ignore(k, fmt.Sprintf("type %q does not use it", m.Type))
		}
	}
	if m.Image != "" && m.Runtime.Image != "" && m.Image != m.Runtime.Image {
		return m.Errorf("runtime.image", "differs from image; remove one of them")
	}
	for i, d := range m.Drives {
		if !d.Valid() {
			return m.find("drives", i).invalid("a drive needs a name and an absolute mountPath")
		}
	}
	for i, v := range m.Volumes {
		switch kind, at := strings.ToLower(v.Type), m.find("volumes", i); {
		case v.Name == "" || v.MountPath == "":
			return at.invalid("a volume needs a name and a mountPath")
		case !path.IsAbs(v.MountPath):
			return m.find("volumes.mountPath", i).invalid("must be an absolute path, such as /data")
		case kind != "" && kind != "persistent" && kind != "ephemeral":
			return at.invalid(`type must be "persistent" or "ephemeral"`)
		case (kind == "ephemeral") != (v.SizeMB != 0):
			return at.invalid(`set both type = "ephemeral" and sizeMb, or neither`)
		}
	}
	return nil
}

// Members lists the other projects to deploy. Agents come last, because they call the others.
func (m *Manifest) Members() (list []Member, err error) {
	tables := map[string]map[string]Member{Function: m.Function, Job: m.Job, Agent: m.Agent}
	for _, kind := range []string{Function, Job, Agent} {
		for _, name := range slices.Sorted(maps.Keys(tables[kind])) {
			member := tables[kind][name]
			member.Type, member.Key = kind, kind+"."+name
			if path.Clean(member.Path) == "." || path.IsAbs(member.Path) {
				return nil, m.Errorf(member.Key, "needs the relative path of another directory, such as path = %q", name)
			}
			for _, k := range m.keys {
				if k.table || !k.within(member.Key) || slices.ContainsFunc([]string{member.Key + ".path", member.Key + ".port", member.Key + ".type"}, k.within) {
					continue
				}
				advice := "move it to " + path.Join(member.Path, FileName)
				for name := range essential {
					if k.within(member.Key + "." + name) {
						return nil, k.invalid(advice)
					}
				}
				m.ignore(k, advice)
			}
			list = append(list, member)
		}
	}
	if m.SkipRoot && len(list) == 0 {
		return nil, m.Errorf("skipRoot", "leaves nothing to deploy; add a table such as [agent.NAME] with a path")
	}
	return list, nil
}

func (m *Manifest) isNestedVariable(k key) bool {
	_, name, below := strings.Cut(k.name, ".")
	_, defined := m.Env[name]
	return below && !defined
}
