package chunkrpc

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"reflect"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/wire"
)

func samples() []wire.Message {
	g := chunk.Grant{Cluster: [16]byte{1}, Owner: chunk.Owner{Group: 1, Session: 1 << 60}, Rights: 7, Expires: -5, Signature: []byte("sig")}
	ids := []chunk.BlockID{{1}, {2}}
	return []wire.Message{
		&Empty{},
		&PutRequest{Grant: g, ID: ids[0], Owner: g.Owner, Sums: []uint32{1, 1<<32 - 1}},
		&GetRequest{Grant: g, ID: ids[0], Off: 1, Length: 2},
		&GetReply{Sum: 9},
		&FetchRequest{Grant: g, ID: ids[1]},
		&FetchReply{Owner: g.Owner, Sums: []uint32{4}},
		&HasRequest{Grant: g, IDs: ids},
		&HasReply{Has: []bool{true, false}},
		&DeleteRequest{Grant: g, IDs: ids},
		&ListRequest{Grant: g, After: ids[0], Limit: -1},
		&ListRequest{Grant: g, Owned: true, Owner: g.Owner, Limit: 10},
		&ListReply{Infos: []chunk.Info{{ID: ids[0], Owner: g.Owner, Len: 3}}},
		&StatusReply{chunk.Status{Blocks: 1, Live: 2, Used: 3, Free: 4, ReadOnly: true}},
		&SavedReply{Bytes: 5},
		&JoinedReply{Joined: true},
		&HealthRequest{Grant: g},
		&HealthReply{chunk.Health{Incarnation: 7, Damaged: ids, Failure: "EIO"}},
		&ServiceRequest{Grant: g, Source: chunk.Source{Location: "s3://user"}, Service: chunk.Service{Profile: "p"}, Implied: true},
		&ColdRequest{Grant: g, Block: chunk.ColdBlock{ID: ids[0], Len: 9, Layout: chunk.Layout{Tag: 1, Bucket: "s3://cold"}}, Shard: 2},
		&BucketRequest{Grant: g, Bucket: "s3://cold", IDs: ids, After: ids[0]},
		&ReportRequest{Grant: g, Position: chunk.Position{Epoch: 1, Index: 2}, Noted: ids},
		&ReportReply{chunk.Report{Version: "v", Position: chunk.Position{Index: 2}, FailedReads: ids}},
		&OwnersRequest{Grant: g, Bucket: "s3://cold", Add: "new", Remove: []string{"old"}},
		&OwnersReply{Tokens: []string{"new"}},
		&TrafficRequest{Grant: g, Allowances: []chunk.Allowance{{Drive: 1, Rate: 2, Debt: -3, Exempt: []uint64{4}}}},
		&TrafficReply{Reads: []chunk.Reads{{Drive: 1, Session: 2, Bytes: 3, Charged: 4, Refused: true}}},
		&RosterRequest{Grant: g, Roster: chunk.Roster{Live: []uint64{1, 2}, Next: 3, Until: 4}},
		&DigestsRequest{Grant: g, Key: chunk.DigestKey{1}, IDs: ids},
		&DigestsReply{Digests: []chunk.Digest{{}, {Info: chunk.Info{ID: ids[0], Owner: g.Owner, Len: 3}, Sum: [16]byte{4}}}},
		&UploadsRequest{Grant: g, Pauses: []chunk.Pause{{Drive: 1, First: 2, Last: 3}}},
		&PullRequest{Grant: g, From: "host:1", IDs: ids},
		&PullReply{Results: []rpcerr.Record{{}, rpcerr.NewRecord(errs.E("op", errs.IO, "m", nil))}},
	}
}

func fresh(m wire.Message) wire.Message {
	return reflect.New(reflect.TypeOf(m).Elem()).Interface().(wire.Message)
}

// What is written comes back, one frame after the other.
func TestFrames(t *testing.T) {
	here, there := net.Pipe()
	payload := []byte("payload")
	all := samples()
	go func() {
		for i, m := range all {
			if err := WriteFrame(here, "mark", Kind(i), Encode(m), payload[:i%len(payload)]); err != nil {
				t.Error(err)
			}
		}
		here.Close()
	}()
	in := bufio.NewReader(there)
	for i, want := range all {
		if _, err := in.Discard(len("mark")); err != nil {
			t.Fatal(err)
		}
		kind, header, n, err := ReadFrame(in)
		if err != nil || kind != Kind(i) {
			t.Fatalf("frame %d: kind %d, %v", i, kind, err)
		}
		data := make([]byte, n)
		if _, err := io.ReadFull(in, data); err != nil {
			t.Fatal(err)
		}
		got := fresh(want)
		if err := Decode(header, got); err != nil || !reflect.DeepEqual(got, want) || string(data) != string(payload[:i%len(payload)]) {
			t.Errorf("%T came back as %+v with %q, %v", want, got, data, err)
		}
	}
	if _, _, _, err := ReadFrame(in); err != io.EOF {
		t.Errorf("after the last frame: %v", err)
	}
}

func TestMalformed(t *testing.T) {
	for _, b := range [][]byte{{}, {0}, {99}} {
		if err := Decode(b, &Empty{}); !errs.Is(err, errs.Corrupt) && !errs.Is(err, errs.Version) {
			t.Errorf("%x: %v", b, err)
		}
	}
}

func FuzzHeaders(f *testing.F) {
	for i, m := range samples() {
		f.Add(uint8(i), wire.Marshal(nil, Version, m))
	}
	f.Fuzz(func(t *testing.T, which uint8, b []byte) {
		all := samples()
		m := fresh(all[int(which)%len(all)])
		if wire.Unmarshal(b, Version, m) != nil {
			return
		}
		if got := wire.Marshal(nil, b[0], m); !bytes.Equal(got, b) {
			t.Fatalf("%T: %x decodes and encodes to %x", m, b, got)
		}
	})
}

// A peer cannot make us take memory for more than a block and a header.
func FuzzReadFrame(f *testing.F) {
	f.Add([]byte{2, 0, 0, 0, 1, 0, 0, 0, 7, 2})
	f.Add([]byte{2, 255, 255, 255, 255, 0, 0, 0, 7, 2})
	f.Fuzz(func(t *testing.T, b []byte) {
		kind, header, n, err := ReadFrame(bufio.NewReader(bytes.NewReader(b)))
		if err == nil && (kind != Kind(b[0]) || len(header) > maxHeader || n > chunk.MaxBlock || !bytes.Equal(header, b[frameStart:][:len(header)])) {
			t.Fatalf("%x: kind %d, header %x, payload of %d bytes", b, kind, header, n)
		}
	})
}
