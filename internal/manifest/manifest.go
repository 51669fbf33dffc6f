// Package manifest reads blaxel.toml and .env files.
package manifest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pelletier/go-toml/v2"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"agentdrive/internal/errs"
	"agentdrive/internal/units"
)

const (
	// FileName is the name of a manifest in its project directory.
	FileName = "blaxel.toml"
	// MaxBytes limits the size of a manifest or .env file.
	MaxBytes = 256 << 10
)

// Values of Manifest.Type that can be deployed.
const (
	Agent          = "agent"
	Function       = "function"
	Job            = "job"
	Sandbox        = "sandbox"
	VolumeTemplate = "volume-template"
)

// Manifest is the content of a blaxel.toml. Keys match in any letter case.
type Manifest struct {
	Type, Name, Workspace, Region, Image string

	Env     map[string]Scalar
	Runtime struct {
		MinScale, MaxScale              int
		Image, Generation, Transport    string
		Memory, TTL, Expires, StorageMB Scalar
		MaxRetries, MaxConcurrentTasks  int
		Timeout                         Scalar
		Ports                           []Port
		TerminationGracePeriodSeconds   int
	}
	Policies, IntegrationConnections []string

	Public     bool
	Drives     []Drive
	Triggers   []Trigger
	Volumes    []Volume
	Entrypoint struct{ Prod string }
	Build      struct{ Args map[string]string }

	Directory, Description string
	DefaultSize            Scalar

	Agent, Function, Job map[string]Member
	SkipRoot             bool

	// Warnings name the keys that are ignored.
	Warnings []string `toml:"-"`
	keys     []key
}

// Member is a table such as [agent.NAME], which refers to another project. Its port
// is only for local development.
type Member struct {
	Path      string
	Type, Key string `toml:"-"` // set by Members
}

// Port is an element of [[runtime.ports]].
type Port struct {
	Name     string `json:"name,omitempty"`
	Target   int    `json:"target"`
	Protocol string `json:"protocol,omitempty"`
}

// Volume is an element of [[volumes]].
type Volume struct {
	Name      string `json:"name"`
	MountPath string `json:"mountPath"`
	ReadOnly  bool   `json:"readOnly"`
	Type      string `json:"type,omitempty"`
	SizeMB    int    `json:"sizeMb,omitempty"`
}

// Trigger is an element of [[triggers]].
type Trigger struct {
	ID, Type string
	Enabled  *bool
	// Parse moves these two to Configuration. bl's sample has them here.
	Schedule string
	Timeout  Scalar

	Configuration struct {
		Schedule    string
		Tasks       []map[string]any
		CallbackURL string
		Retry       int
		Timeout     Scalar

		Path, AuthenticationType string
		Drive, DrivePath         string
	}
}

// normalize returns false if a setting has two values.
func (t *Trigger) normalize() bool {
	c := &t.Configuration
	t.Type, c.Schedule, c.Timeout = TriggerType(t.Type), cmp.Or(c.Schedule, t.Schedule), cmp.Or(c.Timeout, t.Timeout)
	return cmp.Or(t.Schedule, c.Schedule) == c.Schedule && cmp.Or(t.Timeout, c.Timeout) == c.Timeout
}

// TriggerType replaces "schedule" by its synonym "cron".
func TriggerType(name string) string {
	if strings.EqualFold(name, "schedule") {
		return "cron"
	}
	return name
}

// TimeoutSeconds reads the timeout of a trigger: seconds, or a duration such as "5m".
func (m *Manifest) TimeoutSeconds(t Trigger) (int, error) {
	return m.Seconds("triggers.configuration.timeout", t.Configuration.Timeout)
}

// Seconds reads the value of a key as a number of seconds or a duration. It returns 0 if the key is not set.
func (m *Manifest) Seconds(key string, value Scalar) (int, error) {
	text := cmp.Or(strings.ReplaceAll(value.text, "_", ""), "0")
	if n, err := strconv.Atoi(strings.TrimSuffix(text, "s")); err == nil && n >= 0 {
		return n, nil
	}
	d, err := units.ParseDuration(text)
	if err != nil {
		return 0, m.Errorf(key, "%v", err)
	}
	return int(math.Ceil(d.Seconds())), nil
}

// Timing holds the trigger settings that bl does not send if they stand outside
// triggers.configuration.
type Timing struct {
	Schedules    []string `json:"schedules,omitempty"`    // of the cron triggers, in order
	AsyncTimeout int      `json:"asyncTimeout,omitempty"` // seconds
}

// Timing collects those settings.
func (m *Manifest) Timing() (timing Timing, err error) {
	for _, t := range m.Triggers {
		if strings.EqualFold(t.Type, "cron") {
			timing.Schedules = append(timing.Schedules, t.Configuration.Schedule)
		} else if strings.EqualFold(t.Type, "http-async") {
			timing.AsyncTimeout, err = m.TimeoutSeconds(t)
		}
	}
	return timing, err
}

// DriveTrigger is the type of a trigger that starts a job when a drive changes.
const DriveTrigger = "drive"

// WatchedPath is a trigger of type DriveTrigger.
type WatchedPath struct {
	ID        string `json:"id,omitempty"`
	Enabled   *bool  `json:"enabled,omitempty"`
	Drive     string `json:"drive"`
	DrivePath string `json:"drivePath,omitempty"`
}

// WatchedPaths lists the drive triggers.
func (m *Manifest) WatchedPaths() (list []WatchedPath) {
	for _, t := range m.Triggers {
		if strings.EqualFold(t.Type, DriveTrigger) {
			list = append(list, WatchedPath{t.ID, t.Enabled, t.Configuration.Drive, t.Configuration.DrivePath})
		}
	}
	return list
}

// Drive is an element of [[drives]].
type Drive struct {
	Name      string `json:"name"`
	MountPath string `json:"mountPath"`
	DrivePath string `json:"drivePath,omitempty"`
	ReadOnly  bool   `json:"readOnly,omitempty"`
	ACL       bool   `json:"acl,omitempty"`
	Inotify   bool   `json:"inotify,omitempty"`
	NoInotify bool   `json:"noInotify,omitempty"`
}

// Valid reports whether d has a name and an absolute mount path.
func (d Drive) Valid() bool { return d.Name != "" && strings.HasPrefix(d.MountPath, "/") }

// Scalar is a string, number or boolean as it was written, so that 3.10
// does not become 3.1.
type Scalar struct{ text string }

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *Scalar) UnmarshalText(text []byte) error {
	s.text = string(text)
	return nil
}

// String returns "" for a key that is not set.
func (s Scalar) String() string { return s.text }

// Parse checks only syntax and value types; see Manifest.Check.
func Parse(data []byte) (*Manifest, error) {
	data, err := decodeText(FileName, data)
	if err != nil {
		return nil, err
	}
	m := &Manifest{keys: scanKeys(data)}
	if err := toml.Unmarshal(data, m); err != nil {
		return nil, m.decodeError(err, data)
	}
	if m.Type = strings.ToLower(m.Type); m.Type == "volumetemplate" || m.Type == "vt" {
		m.Type = VolumeTemplate
	}
	for i := range m.Triggers {
		if !m.Triggers[i].normalize() {
			return nil, m.find("triggers", i).invalid("schedule or timeout differs from that in triggers.configuration; remove one of them")
		}
	}
	m.warnUnknownKeys()
	return m, nil
}

// decodeText returns UTF-8 with LF line ends and without a byte order mark.
func decodeText(file string, data []byte) ([]byte, error) {
	if len(data) > MaxBytes {
		return nil, errs.E("", errs.TooBig, fmt.Sprintf("%s is larger than %d KiB", file, MaxBytes>>10), nil)
	}
	data, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil || !utf8.Valid(data) || bytes.ContainsRune(data, 0) {
		return nil, errs.E("", errs.Invalid, file+" is not UTF-8 text", err).WithHint("save it as UTF-8")
	}
	return []byte(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data))), nil
}

var (
	typeMismatch = regexp.MustCompile(`^cannot decode TOML (.+?) into .*?(string|Scalar|int|bool)?$`)
	typeAdvice   = map[string]string{
		"string": "; use a quoted string", "Scalar": "; use a quoted string",
		"int": "; use a whole number without quotes", "bool": "; use true or false without quotes",
	}
)

// tableAdvice names the keys of a table that was given a single value, or returns "" for any other key.
func tableAdvice(k key) string {
	if strings.EqualFold(k.name, "entrypoint") {
		return `; give the whole command as entrypoint.prod, such as entrypoint.prod = "python3 main.py"`
	}
	var inside []string
	for name, types := range appliesTo {
		if types != noType && len(name) > len(k.name) && (key{name: name}).within(k.name) {
			inside = append(inside, name)
		}
	}
	if len(inside) == 0 {
		return ""
	}
	slices.Sort(inside)
	return "; use a table with keys such as " + strings.Join(inside[:min(len(inside), 5)], ", ")
}

func (m *Manifest) decodeError(err error, data []byte) error {
	e, ok := errors.AsType[*toml.DecodeError](err)
	if !ok {
		return errs.E("", errs.Invalid, FileName+": "+err.Error(), nil)
	}
	k := key{name: strings.Join(e.Key(), ".")}
	k.line, _ = e.Position()
	lines := strings.Split(string(data), "\n")
	line := lines[min(k.line, len(lines))-1]
	if k.name == "" {
		name, _, _ := strings.Cut(line, "=")
		k.name = strings.TrimSpace(name)
	}
	problem := strings.TrimPrefix(e.Error(), "toml: ")
	if match := typeMismatch.FindStringSubmatch(problem); match != nil {
		problem = "unexpected " + match[1] + cmp.Or(typeAdvice[match[2]], tableAdvice(k))
	} else if strings.ContainsAny(line, "\u00a0“”‘’") {
		problem += "; replace no-break spaces and typographic quotes with plain ones"
	}
	return k.invalid(problem)
}

// MiB reads the value of a key as a number of MiB or a size such as "2GiB". It
// returns 0 if the key is not set.
func (m *Manifest) MiB(key string, value Scalar) (uint64, error) {
	text := strings.ReplaceAll(value.text, "_", "")
	if n, err := strconv.ParseUint(text, 10, 64); err == nil || text == "" {
		return n, nil
	}
	size, err := units.ParseSize(text)
	if err != nil || size < 1<<20 {
		return 0, m.Errorf(key, "%.40q is neither a number of MiB nor a size such as \"2GiB\"", value.text)
	}
	return (size-1)>>20 + 1, nil
}
