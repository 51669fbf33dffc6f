package api

import (
	"fmt"
	"testing"
)

func TestJSONSentAsAFormKeepsItsFields(t *testing.T) {
	for _, body := range []string{` {"dryRun":true}`, "dryRun=true"} {
		if got, err := parse("application/x-www-form-urlencoded", []byte(body)); err != nil || fmt.Sprint(got) != "map[dryRun:true]" {
			t.Errorf("%s: got %v, %v", body, got, err)
		}
	}
}
