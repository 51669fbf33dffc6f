package drivemcp

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

func commonClients(f *fixture) {
	list, err := f.client.ListTools(f.Context(), nil)
	f.ok(err)
	schemas, err := json.Marshal(list.Tools)
	f.ok(err)
	for _, refused := range []string{`"additionalProperties"`, `"type":[`, `"anyOf"`, `"$ref"`} {
		if strings.Contains(string(schemas), refused) || !strings.Contains(string(schemas), `"excludeDirs"`) {
			f.Errorf("want schemas without %s: %s", refused, schemas)
		}
	}
	f.put("/page", `<p>{a && b}</p> \u003c`+"\u2028")
	f.want(`read {"path":"/page","startLine":null,"lineCount": null ,"fork":null}`, `<p>{a && b}</p> \\u003c`+"\u2028")
	f.want(`grep {"pattern":"&&","excludeDirs":null,"glob":null}`, `<p>{a && b}</p>`)
	f.want(`list null`, `"page"`)
	f.refuses(`read {"path":null}`, "path")
	f.refuses(`read {"path":"/page","lines":1}`, `read has no argument "lines"; its arguments are `)
	f.refuses(`read {"file":"/page"}`, "fork, ") // from an embedded struct
	f.refuses(`read {"path":"/missing","lines":null}`, "/missing")
}

func legacyText(f *fixture) {
	f.put("/a.c", "// \xa9 2020 \x81\nint limit = 1; // caf\xe9\n")
	f.want(`snapshot {"name":"s"}`, "")
	f.want(`read {"path":"/a.c","startLine":2}`, `café\n","encoding":"windows-1252"`)
	f.want(`grep {"pattern":"café$"}`, `"line":2`)
	f.want(`edit {"path":"/a.c","oldString":"1; // café","newString":"2; // 5 €"}`, "")
	f.has("/a.c", "// \xa9 2020 \x81\nint limit = 2; // 5 \x80\n")
	f.want(`diff {"snapshot":"s","patch":true}`, `+int limit = 2; // 5 €`)
	f.refuses(`edit {"path":"/a.c","oldString":"limit","newString":"→"}`, "lacks '→'")
	f.want(`write {"path":"/a.c","content":"©","overwrite":true}`, `"kept":["windows-1252"]`)
	f.has("/a.c", "\xa9")
	f.want(`write {"path":"/a.c","content":"→","overwrite":true,"exact":true}`, "")
	f.has("/a.c", "→")
	f.refuses(`read {"path":"/a.c","offset":1}`, "splits a character")

	f.put("/stray", "é \xe9 é x")
	f.want(`edit {"path":"/stray","oldString":"x","newString":"→"}`, "")
	f.has("/stray", "é \xe9 é →")
}

func utf16Text(f *fixture) {
	for _, e := range []encoding{utf16LE, utf16BE} {
		encode := func(text string) string {
			data, err := e.encode(byteOrderMark + text)
			f.ok(err)
			return string(data)
		}
		name, long := "/"+string(e), strings.Repeat("😀", 20_000)
		f.put(name, encode("\u010a\u0a01\r\ntwo\r\n"+long)) // the first line has the byte of a line feed twice
		f.want(`read {"path":"`+name+`","startLine":2,"lineCount":1}`, `"content":"two\r\n","encoding":"`+string(e))
		f.want(`grep {"path":"`+name+`","pattern":"^two$"}`, `"line":2`)
		f.refuses(`read {"path":"`+name+`","offset":3}`, "splits a character")
		first := result[readResult](f, `read {"path":%q,"startLine":3,"length":1002}`, name)
		second := result[readResult](f, `read {"path":%q,"offset":%d}`, name, first.NextOffset)
		third := result[readResult](f, `read {"path":%q,"offset":%d}`, name, second.NextOffset)
		if got := first.Content + second.Content + third.Content; got != long {
			f.Errorf("the parts have %d bytes of %d", len(got), len(long))
		}
		f.want(`edit {"path":"`+name+`","oldString":"two\n😀","newString":"2\n"}`, "")
		f.has(name, encode("\u010a\u0a01\r\n2\r\n"+long[4:]))
		f.want(`write {"path":"`+name+`","content":"a\n","overwrite":true}`, "")
	}
	f.has("/utf-16le", "\xff\xfea\x00\r\x00\n\x00")
	f.has("/utf-16be", "\xfe\xff\x00a\x00\r\x00\n")
}

func lineEnds(f *fixture) {
	f.put("/a.cs", "\ufeffone\r\ntwo\r\n")
	f.want(`write {"path":"/a.cs","content":"one\nthree\n","overwrite":true}`, `"kept":["CRLF","byte order mark"]`)
	f.has("/a.cs", "\ufeffone\r\nthree\r\n")
	f.want(`write {"path":"/a.cs","content":"\ufeffone\r\n","overwrite":true}`, `{"size":8,`)
	f.want(`write {"path":"/a.cs","content":"one\n","overwrite":true,"exact":true}`, "")
	f.has("/a.cs", "one\n")
	f.put("/mixed", "a\r\nb\r\nc\n")
	f.want(`edit {"path":"/mixed","oldString":"a\nb","newString":"1\n2"}`, "")
	f.has("/mixed", "1\r\n2\r\nc\n")
}

func pictures(f *fixture) {
	for mimeType, content := range map[string]string{
		"image/gif": "GIF89a\x01\x00", "image/png": "\x89PNG\r\n\x1a\n\x00", "image/jpeg": "\xff\xd8\xff\xe0\x00", "image/webp": "RIFF\x01\x00\x00\x00WEBPVP8 ",
	} {
		f.put("/"+mimeType, content)
		r, err := f.client.CallTool(f.Context(), &mcp.CallToolParams{Name: "read", Arguments: json.RawMessage(`{"path":"` + mimeType + `"}`)})
		f.ok(err)
		if picture, ok := r.Content[len(r.Content)-1].(*mcp.ImageContent); !ok || picture.MIMEType != mimeType || string(picture.Data) != content {
			f.Errorf("%s: %+v", mimeType, r.Content)
		}
		f.want(`read {"path":"`+mimeType+`"}`, `"version":"`+pathfs.Version(f.stat(mimeType)))
		f.want(`read {"path":"`+mimeType+`","base64":true}`, base64.StdEncoding.EncodeToString([]byte(content)))
	}
	f.refuses(`read {"path":"/image/png","offset":1}`, "is a picture")
	f.put("/large", "GIF89a"+strings.Repeat("\x00", maxPicture))
	f.refuses(`read {"path":"/large"}`, "more than 3 MiB")
	f.put("/notes", "GIF89a is a format")
	f.want(`read {"path":"/notes"}`, "is a format")
}

func links(f *fixture) {
	f.put("/sub/help/AGENTS.md", "use tabs")
	for name, target := range map[string]string{"RULES.md": "d/../help/AGENTS.md", "again": "../sub/RULES.md", "d": "help", "dangling": "none", "loop": "loop"} {
		f.make("/sub/"+name, meta.Make{Mode: meta.ModeSymlink | 0o777, Target: target})
	}
	sub := f.with("/sub", meta.ReadWrite)
	version := result[readResult](sub, `read {"path":"/again"}`).Version
	version = result[written](sub, `edit {"path":"/again","oldString":"tabs","newString":"spaces","version":%q}`, version).Version
	f.has("/sub/help/AGENTS.md", "use spaces")
	sub.want(`grep {"path":"/RULES.md","pattern":"spaces"}`, `"path":"/RULES.md"`)
	sub.want(`find {"glob":"AGENTS.md"}`, `["/help/AGENTS.md"]`)
	sub.want(`list {"path":"/d"}`, `"AGENTS.md"`)
	sub.want(`write {"path":"/d/e/new","content":"new"}`, "")
	f.has("/sub/help/e/new", "new")
	for _, name := range []string{"dangling", "dangling/below", "loop"} {
		sub.refuses(fmt.Sprintf(`read {"path":%q}`, name), "is a symbolic link to")
		sub.refuses(fmt.Sprintf(`write {"path":%q,"content":"","overwrite":true}`, name), "is a symbolic link to")
	}
	sub.want(`move {"from":"/dangling","to":"/moved"}`, "")
	sub.want(`delete {"path":"/again","version":"`+version+`"}`, "")
	sub.want(`delete {"path":"/d","recursive":true}`, "")
	sub.want(`find {}`, `["/RULES.md","/help/","/help/AGENTS.md","/help/e/","/help/e/new","/loop","/moved"]`)
}

func ignoredFiles(f *fixture) {
	for name, content := range map[string]string{
		"/.gitignore": ".venv\r\n*.gen.py\r\n", "/.venv/.gitignore": "*", "/.venv/lib/m.py": "needle",
		"/src/.gitignore": "!kept.gen.py\n/local.py", "/src/app.py": "needle", "/src/a.gen.py": "needle", "/src/kept.gen.py": "", "/src/local.py": "", "/src/x/local.py": "",
	} {
		f.put(name, content)
	}
	f.want(`find {"glob":"*.py"}`, `hides 3 files or directories; set includeIgnored to search them too","paths":["/src/app.py","/src/kept.gen.py","/src/x/local.py"]`)
	f.want(`grep {"pattern":"needle","path":"/src"}`, `"matches":[{"line":1,"path":"/src/app.py","text":"needle"}]`)
	f.want(`grep {"pattern":"needle","path":"/src/a.gen.py"}`, `"line":1`)
	f.want(`find {"glob":"*.py","path":"/.venv"}`, `{"paths":["/.venv/lib/m.py"]}`)
	f.want(`find {"glob":"m.py","excludeDirs":[]}`, `{"paths":["/.venv/lib/m.py"]}`)
	f.want(`find {"glob":"m.py","excludeDirs":[],"includeIgnored":false}`, `"paths":[]`)
	f.want(`find {"glob":"m.py","includeIgnored":true}`, `{"paths":["/.venv/lib/m.py"]}`)
}

// openFile uses a shared lock, because only a kernel can report a handle. TestClients has a real mount.
func openFile(f *fixture) {
	lock := meta.FileLock{Ino: f.put("/a", "a").Ino(), Owner: 1, Flock: true, End: meta.LockEOF, Kind: meta.LockShared}
	f.ok(f.mount.Do(f.Context(), &meta.SetLock{Lock: lock}))
	f.put("/b", "b")
	f.refuses(`write {"path":"/a","content":"c","overwrite":true}`, "set force")
	f.refuses(`move {"from":"/b","to":"/a","overwrite":true}`, "set force")
	f.want(`edit {"path":"/a","oldString":"a","newString":"c","force":true}`, "")
	f.has("/a", "c")
}

// An edit changes nothing but the text that it names, whatever the file's bytes are.
func FuzzEditKeepsOtherBytes(f *testing.F) {
	for _, seed := range []string{"a\xe9b", "é\xe9\xc3b\r\n", "\xff\xfea\x00\x00\xd8b\x00\x01", "\xfe\xff\x00a\x00b"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if edited, _, err := (editArgs{OldString: "b", NewString: "b", ReplaceAll: true}).apply(data); err == nil && string(edited) != string(data) {
			t.Errorf("%q became %q", data, edited)
		}
	})
}
