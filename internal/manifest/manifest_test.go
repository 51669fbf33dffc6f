package manifest

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

const sample = `type = "Sandbox"
image = "${IMAGE:blaxel/node:latest}"
public = false
policies = []
work_space = "x"

[runtime]
memory = "2 GiB"
expires = "2030-01-01T00:00:00Z"
ports = [{ target = 3000 }]

[env]
PYTHON = 3.10
DEBUG = true
PRICE = "$5 für $USER"
KEY = "$secrets.TOKEN"
TOKEN = "overridden"

[[volumes]]
name = "db"
mountPath = "/data"
`

func encodings(text string) map[string]string {
	utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
	return map[string]string{"plain": text, "windows": "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"), "utf16": utf16}
}

func load(text string) (*Manifest, []Variable, error) {
	m, err := Parse([]byte(text))
	if err != nil {
		return nil, nil, err
	}
	vars, err := m.Resolve(map[string]string{"TOKEN": "t"}, nil)
	if err != nil {
		return nil, nil, err
	}
	return m, vars, m.Check()
}

func TestParse(t *testing.T) {
	want := []Variable{{"DEBUG", "true", false}, {"KEY", "t", true}, {"PRICE", "$5 für $USER", false}, {"PYTHON", "3.10", false}, {"TOKEN", "t", true}}
	for name, text := range encodings(sample) {
		m, vars, err := load(text)
		if err != nil {
			t.Fatal(name, err)
		}
		memory, err := m.MiB("runtime.memory", m.Runtime.Memory)
		if err != nil || memory != 2048 || m.Image != "blaxel/node:latest" || m.Runtime.Expires.String() != "2030-01-01T00:00:00Z" ||
			!slices.Equal(vars, want) || !slices.Equal(m.Volumes, []Volume{{Name: "db", MountPath: "/data"}}) {
			t.Errorf("%s: %+v, %v, %v", name, m, vars, err)
		}
		if len(m.Warnings) != 1 || !strings.HasPrefix(m.Warnings[0], "blaxel.toml:5: work_space") || !strings.Contains(m.Warnings[0], "workspace") {
			t.Errorf("%s: warnings %q", name, m.Warnings)
		}
	}
}

func TestErrorsNameLineAndKey(t *testing.T) {
	for text, want := range map[string]string{
		"name = web":              ":2: name: ",
		"entrypoint = 'main.py'":  ":2: entrypoint: unexpected string; give the whole command as entrypoint.prod",
		"Entrypoint = ['a', 'b']": ":2: Entrypoint: unexpected array; give the whole command as entrypoint.prod",
		"drives = ['data']":       ":2: drives: unexpected string; use a table with keys such as drives.acl",
		"build = 'make'":          ":2: build: unexpected string; use a table with keys such as build.args",
		"name = 1":                ":2: name: unexpected integer; use a quoted string",
		"type = 'application'":    ":2: type: ",
		"[[triggers]]\n[[triggers.configuration]]\nretry = 1": ":3: ",
		"policies = ['eu']":             ":2: policies: not supported",
		"[[drives]]\nname = 'd'":        ":3: drives.name: not supported",
		"[env]\nA = '$NOPE'":            ":3: env.A: NOPE is not set",
		"[env]\na.b = 'c'":              ":3: env.a.b: ",
		"[env]\nA = [1]":                ":3: env.A: ",
		"[[volumes]]\nreadOnly = 'yes'": ":3: volumes.readOnly: unexpected string; use true or false",
		"[[volumes]]\nname = 'a'\nmountPath = '/a'\n[[volumes]]\nname = 'b'": ":5: volumes: a volume needs",
	} {
		if _, _, err := load("type = 'sandbox'\n" + text); err == nil || !strings.Contains(err.Error(), FileName+want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func TestHarmlessKeysOnlyWarn(t *testing.T) {
	for text, want := range map[string]string{
		"description = 'Renders reports'": ":2: description: ignored",
		"runtime = { maxScale = 2 }":      ":2: runtime.maxScale: ignored",
		"[[triggers]]\nid = 'a'":          ":3: triggers.id: ignored",
		"memory = 2048":                   ":2: memory: ignored; move it to the [runtime] table",
	} {
		if m, _, err := load("type = 'sandbox'\n" + text); err != nil {
			t.Errorf("%q: %v", text, err)
		} else if len(m.Warnings) != 1 || !strings.HasPrefix(m.Warnings[0], FileName+want) {
			t.Errorf("%q: got %q, want %s", text, m.Warnings, want)
		}
	}
}

func TestEnvValues(t *testing.T) {
	for _, c := range []struct {
		text, want string
		warns      bool
	}{
		{`pa$$W0RD$1x`, `pa$$W0RD$1x`, false},
		{`"$2b$10$ABC/def"`, `$2b$10$ABC/def`, false},
		{`"^\d+$"`, `^\d+$`, false},
		{`C:\new\Users`, `C:\new\Users`, false},
		{`$(DATE)`, `$(DATE)`, false},
		{`a # one # two`, `a`, false},
		{` # nothing`, ``, false},
		{"a\u00a0\u00a0# after no-break spaces", `a`, false},
		{"'a'\u00a0# after a no-break space", `a`, false},
		{`#fff`, `#fff`, false},
		{`"say \"hi\"" # greeting`, `say "hi"`, false},
		{`{"a": "b"}`, `{"a": "b"}`, false},
		{`'$HOST\n'`, `$HOST\n`, false},
		{`${HOST}:${PORT:-80}`, `db:80`, false},
		{`$HOST/x`, `db/x`, true},
		{`a\$B`, `a$B`, true},
		{`a${hunter2}`, `a`, true},
	} {
		vars, warnings, err := ParseEnv(".env", []byte("HOST=db\nVALUE="+c.text))
		warning := strings.Join(warnings, "")
		if err != nil || vars["VALUE"] != c.want || strings.HasPrefix(warning, ".env:2: in VALUE") != c.warns || strings.Contains(warning, "hunter2") {
			t.Errorf("%s is read as %s, want %s; %q, %v", c.text, vars["VALUE"], c.want, warnings, err)
		}
	}
}

func TestParseEnv(t *testing.T) {
	const good = "export A=1 # one\nB=\"two\nlines\"\nC='$D'\n"
	for name, text := range encodings(good) {
		if got, _, err := ParseEnv(".env", []byte(text)); err != nil || !maps.Equal(got, map[string]string{"A": "1", "B": "two\nlines", "C": "$D"}) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
	for _, bad := range []string{"hunter2", "X='hunter2\nY=1"} {
		if _, _, err := ParseEnv(".env", []byte(good+bad)); err == nil || !strings.Contains(err.Error(), ".env:5:") || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Fuzz(func(t *testing.T, text string) {
		if _, _, err := load(text); err != nil && !strings.Contains(err.Error(), FileName) {
			t.Errorf("the error does not name the file: %v", err)
		}
		if _, _, err := ParseEnv(".env", []byte(text)); err != nil && !strings.Contains(err.Error(), ".env") {
			t.Errorf("the error does not name the file: %v", err)
		}
	})
}
