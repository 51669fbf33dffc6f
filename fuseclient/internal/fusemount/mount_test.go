package fusemount

import (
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
