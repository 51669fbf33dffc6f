package fusemount

import (
	"reflect"
	"testing"

	"agentdrive/internal/errs"
)

func TestMountPointErrors(t *testing.T) {
	if _, err := ResolveDir(t.TempDir() + "/none"); !errs.Is(err, errs.NotExist) {
		t.Errorf("missing: %v", err)
	}
	if _, err := ResolveDir("/proc/self/status"); !errs.Is(err, errs.NotDir) {
		t.Errorf("file: %v", err)
	}
}

func TestUserAllowOther(t *testing.T) {
	for conf, want := range map[string]bool{
		"":                                    false,
		"#user_allow_other\n":                 false,
		"mount_max = 5\n user_allow_other \n": true,
		"user_allow_other # yes":              true,
		"user_allow_others\n":                 false,
	} {
		if userAllowOther([]byte(conf)) != want {
			t.Errorf("%q", conf)
		}
	}
}

func TestMountinfo(t *testing.T) {
	got := ParseMountinfo([]byte("22 1 0:21 / /proc rw - proc proc rw\n" +
		`36 35 0:57 / /a\040b\134\101\9 rw,noatime shared:7 master:1 - fuse.agentdrive agentdrive rw,user_id=0` + "\nbroken - line\n"))
	want := []Entry{{"0:21", "/proc", "proc"}, {"0:57", `/a b\A\9`, "fuse.agentdrive"}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%q", got)
	}
}

func FuzzMountinfo(f *testing.F) {
	f.Add([]byte(`36 35 0:57 / /a\040b rw - fuse.agentdrive x rw`))
	f.Add([]byte(`\0 \ \777 - `))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, e := range ParseMountinfo(b) {
			if e.Device == "" || e.Dir == "" || e.Type == "" {
				t.Errorf("%q gives %+v", b, e)
			}
		}
	})
}
