package s3gateway

import (
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func conditions(f *fixture) {
	f.want("NoSuchKey", "PUT", "d/k", "x", "If-Match", "*")
	f.want("", "PUT", "source", "copied")
	f.want("", "PUT", "d/k", "1")
	for _, wrong := range []string{etagOf("other"), `""`} {
		f.want("PreconditionFailed", "PUT", "d/k", "x", "If-Match", wrong)
		f.want("PreconditionFailed", "PUT", "d/k", "", "If-Match", wrong, "X-Amz-Copy-Source", name+"/source")
		f.want("PreconditionFailed", "DELETE", "d/k", "", "If-Match", wrong)
	}
	f.want("NotImplemented", "POST", "d/k?uploads", "", "If-Match", "*")
	f.with(capability.Claims{Mode: meta.AppendOnly}).want("AccessDenied", "PUT", "d/k", "x", "If-Match", "*")
	f.want("", "PUT", "d/k", "2", "If-Match", etagOf("1"))
	f.do("PUT", "d/k", "", "If-Match", etagOf("2"), "X-Amz-Copy-Source", name+"/source")
	f.want("copied", "GET", "d/k", "")

	id := f.begin("d/k")
	parts := fmt.Sprintf("<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>%s</ETag></Part></CompleteMultipartUpload>", f.part("d/k", id, 1, "joined").ETag)
	f.want("PreconditionFailed", "POST", "d/k?uploadId="+id, parts, "If-Match", etagOf("2"))
	f.do("POST", "d/k?uploadId="+id, parts, "If-Match", etagOf("copied"))
	etag := f.want("joined", "GET", "d/k", "").Get("ETag")

	list := fmt.Sprintf("<Delete><Object><Key>d/k</Key><ETag>x</ETag></Object><Object><Key>source</Key><ETag>%s</ETag></Object></Delete>", etagOf("copied"))
	sum := md5.Sum([]byte(list))
	result, _ := f.do("POST", "?delete", list, "Content-MD5", base64.StdEncoding.EncodeToString(sum[:]))
	equal(f, strings.Count(result, "PreconditionFailed"), 1)
	f.want("", "DELETE", "d/k", "", "If-Match", etag)
	f.want("NoSuchKey", "DELETE", "d/k", "", "If-Match", etag)
	equal(f, f.names("/"), "")
	buffered(f)
}

// buffered checks the servers' part: a write that is still in a mount's buffer fails a condition.
func buffered(f *fixture) {
	ctx := f.Context()
	client, err := fuseclient.Open(ctx, fuseclient.Config{Servers: f.cfg.Servers, Network: f.cfg.Network, Key: f.cfg.Key, Drive: f.drive.Name, NoLeases: true, Log: f.cfg.Log})
	f.ok(err)
	defer func() { f.ok(client.Close(ctx)) }()
	other, file := direct.New(client, meta.Cred{}), f.write(0, "k", "old")
	f.write(0, "new", "new")
	for _, op := range []meta.Op{&meta.Unlink{Parent: meta.RootIno, Name: "k"}, &meta.Rename{OldParent: meta.RootIno, OldName: "new", NewParent: meta.RootIno, NewName: "k"}} {
		seen, err := other.Resolve(ctx, "k")
		f.ok(err)
		switch op := op.(type) {
		case *meta.Unlink:
			op.If = meta.IfUnchanged(seen)
		case *meta.Rename:
			op.If = meta.IfUnchanged(seen)
		}
		equal(f, errs.KindOf(f.mount.Do(ctx, op)), errs.Invalid)
		f.ok(file.Write(ctx, []byte("mnt"), 0))
		f.ok(f.mount.Do(ctx, &meta.SetAttr{Ino: seen.Ino, Set: meta.SetMtime, Mtime: seen.Mtime}))
		equal(f, errs.KindOf(other.Do(ctx, op)), errs.Exist)
	}
	f.want("mnt", "GET", "k", "")
}

func (f *fixture) lock(ino meta.Ino, flock bool, kind meta.LockKind) {
	f.ok(f.mount.Do(f.Context(), &meta.SetLock{Lock: meta.FileLock{Ino: ino, Flock: flock, Owner: 1, Kind: kind, End: meta.LockEOF}, Wait: true}))
}

func lockedFile(f *fixture) {
	ino := f.write(0, "k", "1").Ino()
	f.lock(ino, false, meta.LockExcl)
	f.want("ConditionalRequestConflict", "PUT", "k", "2", "If-Match", etagOf("1"))
	equal(f, f.names("/"), "k")
	f.lock(ino, true, meta.LockExcl) // the gateway has given up its lock of this kind
	f.lock(ino, true, meta.Unlocked)
	f.lock(ino, false, meta.Unlocked)
	f.want("", "PUT", "k", "2", "If-Match", etagOf("1"))
}

// counter has sixteen clients on two gateways, and a mount that writes in place under a lock.
func counter(f *fixture) {
	const clients, each, byMount = 16, 2, 16
	f.want("", "PUT", "n", "000")
	next := func(text string) string {
		n, err := strconv.Atoi(text)
		equal(f, err, nil)
		return fmt.Sprintf("%03d", n+1)
	}
	first := *f
	f.serve()
	var group sync.WaitGroup
	for i := range clients {
		f := []*fixture{&first, f}[i%2]
		group.Go(func() {
			for done := 0; done < each && !f.Failed(); {
				text, h := f.do("GET", "n", "")
				if text == "ServiceUnavailable" { // the mount wrote during the read
					continue
				}
				if got, _ := f.do("PUT", "n", next(text), "If-Match", h.Get("ETag")); got == "" {
					done++
				} else if got != "ConditionalRequestConflict" {
					equal(f, got, "PreconditionFailed")
				}
			}
		})
	}
	for done := 0; done < byMount; {
		opened, err := f.mount.Resolve(f.Context(), "n")
		f.ok(err)
		file, flock := f.mount.Open(opened.Ino), done%2 == 0
		f.lock(opened.Ino, flock, meta.LockExcl)
		named, err := f.mount.Resolve(f.Context(), "n")
		f.ok(err)
		if named.Ino == opened.Ino {
			text := make([]byte, 3)
			_, err := file.Read(f.Context(), text, 0)
			f.ok(err)
			f.want("", "PUT", "n.log", string(text)) // leaves the clients time to get in between
			f.ok(file.Write(f.Context(), []byte(next(string(text))), 0))
			done++
		}
		f.lock(opened.Ino, flock, meta.Unlocked)
	}
	group.Wait()
	f.want(fmt.Sprintf("%03d", clients*each+byMount), "GET", "n", "")
	equal(f, f.names("/"), "n n.log")
}
