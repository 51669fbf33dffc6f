package api

import (
	"testing"

	"agentdrive/internal/errs"
)

func TestHintsNameRequests(t *testing.T) {
	for hint, want := range map[string]string{
		"record later changes with: agentdrive drive set team--d --history 7d": `record later changes with: PUT /v0/drives/NAME/retention with {"keep": "7d"}`,
		"`agentdrive drive log` lists the changes and their authors":           "GET /v0/drives/NAME/log lists the changes and their authors",
		"raise it with `agentdrive drive set d`":                               "raise it with spec.size in PUT /v0/drives/NAME",
		"name a drive that `agentdrive drive fork` has made":                   "name a drive that POST /v0/drives/NAME/fork has made",
		"run: agentdrive volume rollback v --at s-1":                           "run: POST /v0/volumes/NAME/snapshots/s-1/restore",
		"--force (force=true in the API) goes on regardless":                   "force=true goes on regardless",
		"limit it with --since or --path":                                      "limit it with since or path",
		"raise it with `agentdrive drive set d --path \"/a\"`":                 "for the cluster's operator: raise it with `agentdrive drive set d --path \"/a\"`",
		"an administrator can add regions with --regions":                      "an administrator can add regions with --regions",
		"delete team--data first":                                              "delete team--data first",
	} {
		if got := PublicText(errs.E("", errs.Invalid, `"/--force" is wrong`, nil).WithHint(hint)); got != `"/--force" is wrong; `+want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
