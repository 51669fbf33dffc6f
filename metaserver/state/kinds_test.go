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
		named := referencedInodes(meta.Describe(op))
		for ino, field := range fields {
			// Make has a new number: see checkOwnGroup. A condition is only compared with a checked inode, or with what a checked name refers to.
			if !slices.Contains(named, ino) && !slices.Contains([]string{"Make.Ino", "Link.If.Ino", "Unlink.If.Ino", "Rename.If.Ino", "Write.If.Ino"}, field) {
				t.Errorf("%s is not checked", field)
			}
		}
	}
}

type futureOp struct{ meta.Op }

func TestUnknownOperationsAreRefused(t *testing.T) {
	w, op := newWorld(t, 1), futureOp{new(meta.SetAttr)}
	w.session(1, meta.Capability{Path: "/"})
	v := w.view()
	defer v.Release()
	if _, err := Touches(v, 1, op); !errs.Is(err, errs.Invalid) {
		t.Errorf("Touches: got %v, want a refusal", err)
	}
	if err := new(DriveState).checkWithin(nil, 2, op); !errs.Is(err, errs.Access) {
		t.Errorf("got %v, want a refusal", err)
	}
}

// The switches that execute operations refuse an unknown kind with errs.Invalid. A known
// kind gets further, and finds that its inode does not exist.
func TestEveryKindIsExecuted(t *testing.T) {
	w := newWorld(t, 1)
	w.apply(Item{Internal: &RaiseVersion{Version: meta.MaxClusterVersion}})
	s := w.session(1, meta.Capability{Path: "/"})
	for kind := range 256 {
		op := meta.NewOp(meta.OpKind(kind))
		switch op := op.(type) {
		case nil, *meta.SetLock, *meta.GetLock: // locks are not part of the state
			continue
		case *meta.Write:
			op.Extents = []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}}
		case *meta.Fallocate:
			op.Len = 1
		case *meta.LookupFile:
			op.Name = "name"
		}
		for field, value := range reflect.ValueOf(op).Elem().Fields() {
			if field.Type.Kind() == reflect.String {
				value.SetString("user.name")
			}
		}
		var err error
		if op.Kind().IsRead() {
			v := w.view()
			_, err = Read(v, 1, op)
			v.Release()
		} else if o := w.op(s, meta.OpID(kind), op); o.Err != nil {
			err = o.Err
		}
		if errs.Is(err, errs.Invalid) {
			t.Errorf("%T: %v", op, err)
		}
	}
}
