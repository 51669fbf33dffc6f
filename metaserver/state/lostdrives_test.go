package state

import (
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/tree"
)

func TestRelistDrive(t *testing.T) {
	tx, long := kv.NewMem().Begin(), strings.Repeat("a", MaxDriveName)
	for _, c := range []struct {
		drive Drive
		want  string // its name, or "" if it is refused
	}{
		{Drive{ID: 7, Name: "work", Group: 1}, "work"},
		{Drive{ID: 7, Name: "work", Group: 1}, "work"},
		{Drive{ID: 7, Name: "other", Group: 2}, ""},
		{Drive{ID: 5, Name: "work", Group: 2}, "work-5"},
		{Drive{ID: 1, Name: "work-2", Group: 1}, "work-2"},
		{Drive{ID: 2, Name: "work", Group: 1}, ""},
		{Drive{ID: 3, Name: long, Group: 1}, long},
		{Drive{ID: 4, Name: long, Group: 1}, long[2:] + "-4"},
	} {
		_, err := (&RelistDrive{c.drive}).apply(new(Machine), tx, tree.Stamp{})
		found, _ := FindDrive(tx, c.want)
		if c.want == "" && !errs.Is(err, errs.Exist) || c.want != "" && (err != nil || found.ID != c.drive.ID) {
			t.Errorf("%+v: want %q, got %+v, %v", c.drive, c.want, found, err)
		}
	}
	if drives, err := Drives(tx); err != nil || len(drives) != 5 {
		t.Error(drives, err)
	}
	if last, err := loadCounter(tx, keyLastDrive()); err != nil || last != 7 {
		t.Error("the last id:", last, err)
	}
}

func TestRecoveryCancelsDeletions(t *testing.T) {
	tx := kv.NewMem().Begin()
	store(tx, keyDriveName("mounted"), &Drive{ID: 1, Name: "mounted", Group: 1, Deleting: true})
	if _, err := new(Recovered).apply(new(Machine), tx, tree.Stamp{}); err != nil {
		t.Fatal(err)
	}
	if d, err := FindDrive(tx, "mounted"); err != nil || d.Deleting {
		t.Error(d, err)
	}
}
