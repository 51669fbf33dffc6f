package meta

import (
	"bytes"
	"encoding/hex"
	"math/rand/v2"
	"os"
	"reflect"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

func decodeHex(t *testing.T, text string) ([]byte, Frame) {
	t.Helper()
	b, err := hex.DecodeString(text)
	if err != nil {
		t.Fatal(err)
	}
	f, err := DecodeFrame(b)
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return b, f
}

func TestReleasedFramesKeepTheirBytes(t *testing.T) {
	text, err := os.ReadFile("testdata/frames-0.6.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range strings.Split(strings.TrimSpace(string(text)), "\n")[1:] {
		name, encoded, _ := strings.Cut(line, " ")
		want, f := decodeHex(t, encoded)
		f, err := DecodeFrame(EncodeFrameIn(nil, MaxFrameVersion, f))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got := EncodeFrame(nil, f); !bytes.Equal(got, want) {
			t.Errorf("%s: %x became %x", name, want, got)
		}
	}
}

// The legacy bytes are those of release 0.6.
func TestNamedFieldsAndTheirLegacyEncodings(t *testing.T) {
	lock := func(l FileLock) Frame { return &OpFrame{Op: &SetLock{Lock: l}} }
	cond := Condition{5, 6, 7}
	for _, tc := range []struct {
		frame         Frame
		legacy, named string
	}{
		{&OpFrame{Op: &Unlink{Parent: 1, Name: "a", If: cond}},
			"03060000003f05060e030000010161", "070600000003000001016105060e"},
		{&OpFrame{Op: &Rename{OldParent: 1, OldName: "a", NewParent: 2, NewName: "b", If: cond}},
			"03060000003f05060e05000001016102016200", "07060000000500000101610201620005060e"},
		{&OpFrame{Op: &Clone{Ino: 2, Len: 3, Source: 4, From: Resume{Session: 5, Epoch: 6}}},
			"03060000003d0506000000000000000000000000000000000000020003040000", "07060000000c000002000304000001050600000000000000000000000000000000"},
		{&OpFrame{Op: &ListTree{Dirs: []TreeDir{{Ino: 1}}, FileIDs: true}},
			"03060000007f0101000000000000", "070600000051010100000000000001"},
		{&Reply{Outcome: Outcome{Result: &TreeResult{HasFileIDs: true}}},
			"0341000f0000", "0741000e010000"},
		{&Log{First: 1, Records: []LogRecord{{Op: &Rmdir{Parent: 1, Name: "a"}, Forgotten: 9}}},
			"03050101003e09040000010161", "070501010009040000010161"},
		{lock(ProgramLock(2, 8, LockShared)),
			"0306000000490200080180808080808080808001808080808080808080010000", "07060000004902000801010000"},
		{lock(SharedPagesLock(2, LockShared)),
			"0306000000490200010180808080808080808001808080808080808080010000", "07060000004902000101020000"},
		{lock(TurnLock(2, LockExcl)),
			"0306000000490200fdffffffffffffffff010282808080808080808001828080808080808080010000", "0706000000490200fdffffffffffffffff0102030000"},
		{lock(DatabaseGuardLock(2, LockExcl)),
			"0306000000490200ffffffffffffffffff010283808080808080808001838080808080808080010000", "0706000000490200ffffffffffffffffff0102040000"},
	} {
		for _, encoded := range []string{tc.legacy, tc.named} {
			want, decoded := decodeHex(t, encoded)
			if got := EncodeFrameIn(nil, want[0], tc.frame); !bytes.Equal(got, want) || !reflect.DeepEqual(decoded, tc.frame) {
				t.Errorf("%s decodes to %+v; %+v encodes to %x", encoded, decoded, tc.frame, got)
			}
		}
	}
}

func TestRefusedFrames(t *testing.T) {
	for name, encoded := range map[string]string{
		"a legacy kind beside named fields":    "07060000003f05060e03000001016100",
		"a legacy result beside named fields":  "0741000f010000",
		"a legacy lock beside named fields":    "070600000049020008010080808080808080808001808080808080808080010000",
		"a lock of an unknown purpose":         "07060000004902000801090000",
		"shared pages with a program's owner":  "07060000004902000801020000",
		"a legacy condition on a Write":        "03060000003f05060e090000010000010001010161" + "00",
		"a legacy condition without its inode": "03060000003f000000030000010161",
	} {
		b, _ := hex.DecodeString(encoded)
		if f, err := DecodeFrame(b); !errs.Is(err, errs.Corrupt) {
			t.Errorf("%s: %+v, %v", name, f, err)
		}
	}
	if _, err := DecodeFrame(wire.Marshal(nil, MaxFrameVersion+1, &envelope{&Close{}})); !errs.Is(err, errs.Version) {
		t.Errorf("a later version: %v", err)
	}
}

// Raft entries, write logs and journals store a mutation in FrameVersionOf. So a mutation's minVersion must
// return the gate of each field that is set.
func TestOldestVersionKeepsEveryFieldOfAMutation(t *testing.T) {
	for seed := range uint64(50) {
		f := &filler{rand.New(rand.NewPCG(seed, 3))}
		for k := range OpKind(64) {
			op := NewOp(k)
			if op == nil {
				continue
			}
			f.fill(reflect.ValueOf(op).Elem())
			for _, frame := range []Frame{&OpFrame{Op: op}, &Log{Records: []LogRecord{{Op: op}}}} {
				b := EncodeFrame(nil, frame)
				if got, err := DecodeFrame(b); err != nil || !reflect.DeepEqual(got, frame) {
					t.Fatalf("%T loses a field in version %d (%v); see its minVersion: %+v", op, b[0], err, op)
				}
			}
		}
	}
}

func TestFrameVersionAt(t *testing.T) {
	for peer, want := range map[ClusterVersion]uint8{0: 3, ClusterV6: 3, ClusterV7: 7, 300: MaxFrameVersion} {
		if got := FrameVersionAt(peer); got != want {
			t.Errorf("with a peer of version %d: %d, want %d", peer, got, want)
		}
	}
}
