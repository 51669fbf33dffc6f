package e2e

import (
	"strings"
	"syscall"
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

func (v *testVolume) fork(name string, args ...string) *testVolume {
	v.t.Helper()
	v.do("fork", append([]string{name}, args...)...)
	fork := &testVolume{t: v.t, c: v.c, name: name, dir: v.c.Root + "/m/" + name}
	v.t.Cleanup(func() { fork.run("detach", "--force") })
	return fork
}

func volumeSnapshots(t *testing.T, v *testVolume) {
	v.attach(v.dir)
	write(t, v.dir+"/file", "not synced")
	if out := v.elsewhere().do("snapshot", "one"); !strings.Contains(out, "frozen") {
		t.Error(out)
	}
	v.fails("agentdrive volume delete snapshots@one", "snapshot", "one")
	v.fails("cannot be rolled back while it is attached", "rollback", "--at", "one")
	v.fails("detach it first", "rollback", "--at", "one")
	v.fails("has no snapshot", "fork", "never", "--at", "two")
	v.fails("cannot name a snapshot", "fork", "never", "--at=")
	write(t, v.dir+"/file", "later")
	live := v.fork("live")
	v.do("detach")
	v.do("resize", "--size", "128MiB")
	v.attach(v.dir)
	v.do("detach")
	old := v.fork("old", "--at", "one")
	if out := old.do("get"); !strings.Contains(out, "snapshots@one") || !strings.Contains(out, "64") {
		t.Error(out)
	}
	v.do("rollback", "--at", "one")
	v.attach(v.dir)
	v.expect("file", "not synced")
	v.do("detach")
	v.fsck()
	if r := v.c.Run("volume", "delete", "snapshots@one"); r.Code != 0 || strings.Contains(v.do("snapshots"), "one") {
		t.Error(r)
	}
	v.do("delete")
	for fork, want := range map[*testVolume]string{live: "later", old: "not synced"} {
		fork.fsck()
		fork.attach(fork.dir)
		fork.expect("file", want)
	}
}

// volumeThaws freezes a volume for callers that never come back. It thaws at the time limit,
// and when its daemon is killed.
func volumeThaws(t *testing.T, v *testVolume) {
	ctx, cfg, a := t.Context(), catalogConfig(t, v.c), v.attach(v.dir)
	client, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	check(t, err)
	defer client.Close()
	record := func() meta.Record {
		var reply meta.RecordsReply
		check(t, client.Leader(ctx, 0, meta.CallRecords, &meta.RecordsCall{Prefix: "volume/default/" + v.name}, &reply))
		return reply.Records[0]
	}
	awaitReply := func(text string) {
		v.c.Eventually("the reply "+text, func() bool { return strings.Contains(string(record().Value), `"freezeReply":"`+text) })
	}
	replace := func(old, text string) {
		r := record()
		put := &meta.PutRecordCall{Key: r.Key, Value: []byte(strings.Replace(string(r.Value), old, text, 1)), Expect: r.Revision, Nonce: r.Revision}
		check(t, client.Leader(ctx, 0, meta.CallPutRecord, put, new(meta.RecordRevision)))
	}
	replace(`"freezeReply"`, `"freezeRequest":"freeze x","freezeReply"`)
	awaitReply("freeze x")
	awaitReply("over x")
	v.store("file", "thawed in time")
	replace("freeze x", "freeze y")
	awaitReply("freeze y")
	check(t, syscall.Kill(a.Pid, syscall.SIGKILL))
	awaitReply("over y")
	v.store("file", "thawed")
	if out := v.do("snapshot", "next"); !strings.Contains(out, "frozen") {
		t.Error(out)
	}
	v.do("detach")
}
