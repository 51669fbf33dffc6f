package node

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"

	"agentdrive/internal/errs"
)

func TestWorkIsHandedOver(t *testing.T) {
	want := Work{Command: []string{"a", "b c"}, User: "u", Mounts: []string{"/mnt/a b"}}
	text, err := want.Variable()
	if err != nil {
		t.Fatal(err)
	}
	name, value, _ := strings.Cut(text, "=")
	t.Setenv(name, value)
	if got, err := TakeWork(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, %v", got, err)
	}
	if got, err := TakeWork(); err != nil || !reflect.DeepEqual(got, Work{}) {
		t.Errorf("commands would inherit it: %+v, %v", got, err)
	}
}

func FuzzRefusal(f *testing.F) {
	f.Add("some output", "no user 'x'\nat all")
	f.Add(refusalMark+`"cut`, "")
	f.Fuzz(func(t *testing.T, before, why string) {
		if err := Refusal(before); err != nil && !strings.Contains(before, refusalMark) {
			t.Fatalf("%q is taken for %v", before, err)
		}
		output := bytes.NewBufferString(before)
		if err := Refuse(output, errors.New(why)); err != nil {
			t.Fatal(err)
		}
		if err := Refusal(output.String()); !errs.Is(err, errs.Invalid) {
			t.Fatalf("%q is read as %v", output, err)
		}
	})
}
