package state

import (
	"reflect"
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// numberInodes gives each inode field in a struct its own number, and notes its name.
func numberInodes(v reflect.Value, path string, names map[meta.Ino]string) {
	for field, value := range v.Fields() {
		switch {
		case field.Type == reflect.TypeFor[meta.Ino]():
			value.SetUint(uint64(100 + len(names)))
			names[meta.Ino(value.Uint())] = path + "." + field.Name
		case field.Type.Kind() == reflect.Struct:
			numberInodes(value, path+"."+field.Name, names)
		}
	}
}

func TestSubtreeCheckCoversEveryInodeOfEveryKind(t *testing.T) {
	for kind := range 256 {
		op := meta.NewOp(meta.OpKind(kind))
		if op == nil {
			continue
		}
		v, fields := reflect.ValueOf(op).Elem(), map[meta.Ino]string{}
		numberInodes(v, v.Type().Name(), fields)
		named, known := namedBy(op)
		if !known {
			t.Errorf("%T is refused in subtrees: add it to namedBy", op)
		}
		for ino, field := range fields {
			if !slices.Contains(named, ino) && field != "Make.Ino" { // a new number: see checkOwnGroup
				t.Errorf("%s is not checked", field)
			}
		}
	}
}

type futureOp struct{ meta.GetAttr }

func TestSubtreeCheckRefusesUnknownOperations(t *testing.T) {
	if err := new(DriveState).checkWithin(nil, 2, new(futureOp)); !errs.Is(err, errs.Access) {
		t.Errorf("got %v, want a refusal", err)
	}
}
