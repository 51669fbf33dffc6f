package builder

import (
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/buildkit/frontend/dockerfile/parser"

	"agentdrive/controlplane/node"
)

// translated loads each image but "absent" as @NAME. Its log is part of the result.
func translated(text string) (*translation, error) {
	t := &translation{args: map[string]string{"V": "2", "LINES": "a\nb"}, context: fstest.MapFS{"lock": {}}}
	t.log = &t.out
	t.load = func(ref string) (string, v1.Config, error) {
		if ref == "absent" {
			return "", v1.Config{}, errors.New("no such image")
		}
		return "@" + ref, map[string]v1.Config{
			"app":     {WorkingDir: "/app", Env: []string{"HOME=/home/app"}, Shell: []string{"bash", "-c"}},
			"onbuild": {OnBuild: []string{"COPY --link . /src"}},
		}[ref], nil
	}
	if strings.Contains(text, "MIRROR") {
		t.env = []node.Env{{Name: "MIRROR", Value: "ours"}}
	}
	return t, t.translate(text)
}

// abbreviate shortens the calls of package buildstep and the paths in its directory.
var abbreviate = strings.NewReplacer(`"/run/agentdrive/platform/build-step","build-step",`, "", "/.agentdrive-build", "~", runtime.GOARCH, "ARCH")

// translations are parts of the result by Dockerfile. A Dockerfile without FROM follows FROM a.
var translations = map[string]string{
	"from a as B\nFROM absent\nFROM b":                           "FROM @a AS b-0\nFROM b-0 AS stage-1\n",
	"# FROM x \\\nFROM --platform=$BUILDPLATFORM \\\n# why\n  a": "^FROM @a AS stage-0\n",
	"FROM --platform=linux/mips a":                               "line 1 of the Dockerfile asks for linux/mips",
	"ARG V=1 N=\"py\"\nFROM $N:${V}${S:--slim}-$TARGETARCH":      "FROM @py:2-slim-ARCH ",
	"FROM a AS 1st\nFROM b\nCOPY --from=0 --chown=1 x y":         "COPY --chown=1 --from=1st-0 x y\n",
	"ARG I=c\nFROM a\nRUN --mount=from=$I,target=/c ls":          "RUN --mount=type=bind,source=/,from=@c,ro,target=~/0/c ls\n",
	"# escape=`\nFROM a\nENV A=c:\\ `\n B=`$x\nRUN echo \\":      `ENV A="c:\\" B="\$x"` + "\n" + `RUN ["/bin/sh","-c","echo \\"]`,
	"RUN echo select \\\nfrom table":                             "RUN echo select from table\n",

	"ARG A=v1.2.3\nENV B=${A#v} C=${A%.*} D=${A//./_} E=${A:+x} F=${U-y}": "ENV B=1.2.3 C=v1.2 D=v1_2_3 E=x F=y\n",
	"ARG V\nARG U\nARG TARGETOS":                                          "ARG V\nARG TARGETOS=linux\n",
	"ARG LINES\nENV A=$LINES":                                             "ARG AGENTDRIVE_NEWLINE\n" + `ENV A="a${AGENTDRIVE_NEWLINE}b"`,
	"FROM a AS b\nARG A=1\nFROM b":                                        "AS stage-1\nARG A=1\n",
	"ENV A=1\nARG A=2\nRUN [\"ls\"]":                                      `RUN ["run","A=2","--","ls"]`,
	"ARG MIRROR=theirs\nRUN ls":                                           "ENV MIRROR=ours\nRUN ls\n",

	"FROM app\nRUN --mount=source=lock,target=lock [\"ls\"]": "COPY lock ~/mounted/0/\n" + `RUN ["link","/app/lock"]` +
		"\n" + `RUN --mount=type=bind,source=/lock,ro,target=~/0/app/lock ["ls"]`,
	"FROM app\nWORKDIR $HOME\nWORKDIR x\nRUN --mount=from=c ls":         `RUN ["link","/home/app/x"]`,
	"RUN --mount=type=tmpfs,dst=/a/b,size=1k --mount=dst=/a,rw=1,z ls":  "from=stage-0,target=~/0/a,z --mount=type=tmpfs,tmpfs-size=1024,target=~/0/a/b ls",
	"RUN --mount=type=tmpfs,target=/run ls":                             "--mount=type=tmpfs,target=/run ls",
	"RUN --mount=type=cache,target=/c,uid=5,sharing=locked,readonly ls": ",uid=5,gid=0,mode=755,ro,target=~/0/c ls",
	"RUN --network=host --security=sandbox --mount=type=ssh ls":         "\nRUN ls\n",
	"USER 5\nRUN --mount=type=secret,id=a,env=A ls":                     `RUN ["run","--","/bin/sh","-c","ls"]`,

	"COPY --link ../x \"$U\"y* ./\nADD --link=true x y":     "COPY x y* ./\nADD x y\n",
	"COPY none* /x\nCOPY l* /y\nADD --unpack=false a.tar /": "stage-0\nCOPY l* /y\nCOPY a.tar /\n",
	"COPY a /d/.": "COPY a /d/\n",
	"USER root\nCOPY --chown=rooted:root a b":                 "USER 0\nCOPY --chown=rooted:0 a b\n",
	`COPY ["a b", "\\$c"]`:                                    `COPY ["\"a b\"","\"\\$c\""]`,
	"COPY --parents --exclude=b a /d":                         `\"Exclude\":[\"b\"],\"Parents\":true`,
	"COPY --from=c --chmod=+x --chown=1 a /d":                 "COPY --chown=1 --from=stage-0 ~/selected/*/* /d\n",
	"COPY --from=c /none* /d/":                                `\"Optional\":true`,
	"ADD --chmod=a+rx https://example.org/f /f":               `ADD --chmod=755 https://example.org/f /f`,
	"ARG V\nCOPY --chmod=+x << E /f\n$V\nE":                   "COPY --chmod=755 --from=agentdrive-heredocs 53c234e5e8472b6ac51c1ae1/E /f",
	"RUN python3 << 'E'\nfrom os\nE":                          `RUN ["/bin/sh","-c","python3 << 'E'\nfrom os\nE\n"]`,
	"FROM app\nRUN <<-E\n\tls\nE\nCMD ls\nENTRYPOINT []":      `RUN ["bash","-c","ls\n"]` + "\n" + `CMD ["bash","-c","ls"]` + "\nENTRYPOINT []\n",
	"WORKDIR /w\nUSER 5\nVOLUME /v":                           "WORKDIR /w\nRUN [\"mkdir\"]\nUSER 5\nUSER 0:0\nRUN [\"mkdir\",\"/v\"]\nUSER 5\n",
	"FROM onbuild\nONBUILD RUN ls":                            "COPY . /src\nWarning: the image does not keep ONBUILD",
	"HEALTHCHECK --start-interval=1s CMD a\nEXPOSE 1\nRUN ls": "stage-0\nRUN ls\n",
}

func TestTranslate(t *testing.T) {
	for text, want := range translations {
		if !strings.Contains(strings.ToUpper(text), "FROM A") && !strings.Contains(text, "FROM ") {
			text = "FROM a\n" + text
		}
		result, err := translated(text)
		if got := abbreviate.Replace("^" + result.out.String()); err != nil || !strings.Contains(got, want) {
			t.Errorf("%q: got %v\n%s\nwant\n%s", text, err, got, want)
		}
	}
}

func TestRefusedInstructions(t *testing.T) {
	for step, want := range map[string]string{
		"RUN <<E\nls":                                            "unterminated",
		"COPY <<../E /f\n../E":                                   "not a file name",
		"RUN --network=none ls":                                  "remove the flag",
		"RUN --security=insecure ls":                             "remove the flag",
		"RUN --device=gpu ls":                                    "remove the flag",
		"RUN --mount=type=secret,id=a,required ls":               ".env.build",
		"RUN --mount=type=ssh,required=true ls":                  ".env.build",
		"RUN --mount=target=. ls":                                "target=/src",
		"RUN --mount=type=cache,traget=/a ls":                    "did you mean target",
		"ADD https://example.org/a.git#v1 /a":                    "RUN git clone",
		"ADD --keep-git-dir git@example.org:a/b /a":              "RUN git clone",
		"ADD --unpack https://example.org/a.tar /a":              "RUN tar",
		"ADD --checksum=md5:0 https://example.org/a /a":          "sha256:HEX",
		"ADD --exclude=a . /a":                                   "use COPY",
		"COPY --chmod=rwx a b":                                   "u+x",
		"COPPY a b":                                              "did you mean COPY",
		"ENV A=${U:?missing}":                                    "U: missing",
		"FROM absent":                                            "no such image",
		"FROM $U":                                                "give its ARG a value",
		"ENV A=" + strings.Repeat("${PATH//?/", 9) + "}}}}}}}}}": "expands to more",
	} {
		_, err := translated("FROM a\n" + step)
		if got := fmt.Sprint(err); !strings.HasPrefix(got, "line 2 of the Dockerfile") || !strings.Contains(got, want) {
			t.Errorf("%q: %v", step, err)
		}
	}
}

func TestExpansionIsBounded(t *testing.T) {
	if _, err := translated("FROM a\nENV A=a\n" + strings.Repeat("ENV A=$A$A\n", 50)); !strings.Contains(fmt.Sprint(err), "expands to more") {
		t.Error(err)
	}
}

func TestFinalBase(t *testing.T) {
	for text, want := range map[string]string{
		"FROM a\nFROM b": "@b", "FROM a AS One\nFROM b\nFROM one AS two\nFROM two": "@a", "FROM a\nFROM scratch": "",
	} {
		if got, err := translated(text); err != nil || got.base != want {
			t.Errorf("%q: got %q, %v", text, got.base, err)
		}
	}
}

// FuzzTranslate checks that a result has no heredoc and only the instructions that the translation writes.
func FuzzTranslate(f *testing.F) {
	for _, text := range slices.Sorted(maps.Keys(translations)) {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		result, err := translated("FROM a\n" + text)
		if err != nil || strings.Contains(result.out.String(), "Warning") {
			return
		}
		parsed, err := parser.Parse(strings.NewReader(result.out.String()))
		if err != nil {
			t.Fatalf("%v in\n%s", err, &result.out)
		}
		for _, step := range parsed.AST.Children {
			if !slices.Contains(strings.Fields("FROM ARG ENV WORKDIR USER RUN COPY ADD CMD ENTRYPOINT"), step.Value) || step.StartLine != step.EndLine {
				t.Errorf("line %d of\n%s", step.StartLine, &result.out)
			}
		}
	})
}
