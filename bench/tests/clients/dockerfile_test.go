package clients

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"runtime"
	"testing"
)

// dockerfileForms takes the checksum and the URL of a download. Each RUN stops the build if what it sees is not Docker's result.
const dockerfileForms = `ARG NAME=tiny-$TARGETARCH
FROM ${NAME%%-*} AS Tools
ARG TARGETARCH
SHELL ["/bin/sh", "-ec"]
ONBUILD WORKDIR /srv/$TARGETARCH
RUN mkdir -p /t/a /t/b /cache; echo one >/t/a/x.so; echo two >/t/b/y.so; echo >/t/b/z.md; echo kept >/cache/old
RUN mkdir /routes; echo >'/routes/[...all].js'; echo >/routes/a.js

FROM absent AS unused

FROM tools
VOLUME /data
COPY --parents --exclude=**/*.md --chmod=u+x,go= src/./**/*.txt src/./b /parents/
COPY --from=tools --exclude=*/*.md /t /from/
COPY absent* /absent
COPY pages/* /pages/
COPY pages/[[]id].js /escaped/
COPY --from=tools /routes/* /routes/
ADD --chown=7:7 owned.tar /owned
RUN mkdir -p /home/app; busybox chown 1000 /home/app; test $(ulimit -n) -gt 1024; busybox hostname -i
ADD --checksum=sha256:%x --chmod=a+r %s /download
COPY <<EOF /arch
${TARGETARCH/a/A}
EOF
RUN --network=default --mount=source=lock,target=lock --mount=type=cache,target=/cache,sharing=private \
    --mount=type=secret,id=token,env=TOKEN --mount=from=tools,src=/t,dst=/t,rw \
    cat lock >/data/lock; test ! -e /cache/old; rm /t/a/x.so
USER 1000
RUN --mount=target=. --mount=type=cache,target=/mine,mode=0777 echo >/dev/stderr; echo >/dev/stdout; echo >/mine/file; test ! -e src/b/secret
RUN --mount=type=cache,target=/home/app/.cache/pip,uid=1000 true
RUN mkdir /home/app/.cache/other
`

func TestDockerfileForms(t *testing.T) {
	s := newBuildSite(t, `"disk": "256MiB"`)
	s.start()
	s.write(s.packages, map[string]string{"file": "mirrored\n"})
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	must(t, errors.Join(w.WriteHeader(&tar.Header{Name: "file", Mode: 0o644, Uid: 806984}), w.Close()))
	files := map[string]string{
		"Dockerfile":              fmt.Sprintf(dockerfileForms, sha256.Sum256([]byte("mirrored\n")), s.mirror+"/file"),
		"Dockerfile.dockerignore": "./src/b\r\n!**/*.md\r\n!**/*.txt\r\n",
		"lock":                    "first\n", "src/a/1.txt": "", "src/a/2.go": "", "src/b/3.txt": "", "src/b/4.md": "", "src/b/secret": "",
		"pages/i.js": "", "pages/[id].js": "", "pages/[slug]/page.js": "", "owned.tar": archive.String(),
	}
	s.deploy(files, "app deployed")
	s.expect("cat /data/lock /cache/old /t/a/x.so /download /arch; pwd; ls -A", fmt.Sprintf("first\nkept\none\nmirrored\nA%s\n/srv/%s", runtime.GOARCH[1:], runtime.GOARCH))
	s.expect("busybox find /parents /from /download -type f | busybox sort | busybox xargs busybox stat -c '%n %a'; ls -d /absent /mine /.agentdrive* 2>/dev/null; true",
		"/download 644\n/from/a/x.so 644\n/from/b/y.so 644\n/parents/a/1.txt 700\n/parents/b/3.txt 700")
	s.expect("busybox find /pages /escaped /routes -type f | busybox sort; busybox stat -c %u:%g /owned/file",
		"/escaped/[id].js\n/pages/[id].js\n/pages/i.js\n/pages/page.js\n/routes/[...all].js\n/routes/a.js\n7:7")

	files["lock"] = "second\n"
	s.deploy(files, "Using cache", "app deployed")
	s.expect("cat /data/lock", "second")

	s.deploy(map[string]string{"Dockerfile": "FROM tiny\n\nRUN --network=none true"}, "line 3 of the Dockerfile")
	s.deploy(map[string]string{"Dockerfile": fmt.Sprintf("FROM tiny\nADD --checksum=sha256:%064d %s/file /", 0, s.mirror)}, "file has the checksum", "Build failed")
}
