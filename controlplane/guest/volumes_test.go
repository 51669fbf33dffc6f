package guest

import (
	"os/exec"
	"strings"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/internal/testing/need"
	"agentdrive/volumes"
)

func TestClaimVolumes(t *testing.T) {
	need.Users(t)
	need.Programs(t, "setfattr", "setfacl")
	const template = "mkdir d; touch d/f; ln -s d/f link; setfattr -n " + volumes.XattrUnclaimed + " .; "
	for _, tt := range []struct{ name, setup, imageUser, sandboxUser, want string }{
		{"the image's user", "", "7:8", "", "7"},
		{"the sandbox's user first", "", "7:8", "9:9", "9"},
		{"no user", "", "", "", "0"},
		{"of an earlier release", "mkdir lost+found", "7:8", "", "0 0"},
		{"made private", "chmod 700 .", "7:8", "", "0"},
		{"a template", template, "7:8", "", "7 7 7 7"},
		{"a template after a crash", template + "chown 7 d", "7:8", "", "7 7 7 7"},
		{"a template without a user", template, "", "", "0 0 0 0"},
		{"a mark that the owner has set", template + "chown 7 .", "7:8", "", "7 0 0 0"},
		{"a mark that the group has set", template + "chgrp 8 .; chmod 775 .", "7:8", "", "0 0 0 0"},
		{"a mark that an ACL has allowed", template + "setfacl -m u:7:rwx .", "7:8", "", "0 0 0 0"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			shell := func(script string) string {
				out, err := exec.Command("sh", "-ec", `cd "$0"; `+script, dir).CombinedOutput()
				if err != nil {
					t.Fatalf("%s: %v", out, err)
				}
				return strings.Join(strings.Fields(string(out)), " ")
			}
			shell("chmod 755 .; " + tt.setup)
			t.Setenv(userVariable, tt.sandboxUser)
			h, err := NewHandler(Config{Dir: dir, Work: node.Work{User: tt.imageUser, Volumes: []string{dir}}})
			if err != nil {
				t.Fatal(err)
			}
			defer h.Close(t.Context())
			h.claimVolumes()
			if got := shell(`find . -printf '%U\n'; getfattr -d .`); got != tt.want {
				t.Errorf("owners and attributes: %s, want %s", got, tt.want)
			}
		})
	}
}
