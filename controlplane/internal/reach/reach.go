// Package reach reads the labels that allow calls from and to sandboxes without an API key.
// Neither is allowed by default: a sandbox runs untrusted code, and its caller can read all
// its secrets. Workloads cannot change labels.
package reach

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// Label is the name of a label whose value lists workloads, as in "agents/a, jobs/etl-*".
type Label string

const (
	Calls   Label = "agentdrive-calls"   // what the labeled workload may call
	Callers Label = "agentdrive-callers" // who may call the labeled sandbox
)

func (l Label) patterns(labels map[string]string) []string {
	return strings.Fields(strings.ReplaceAll(labels[string(l)], ",", " "))
}

// Lists reports whether the label names the workload at place, which is KINDs/NAME.
func (l Label) Lists(labels map[string]string, place string) bool {
	return slices.ContainsFunc(l.patterns(labels), func(pattern string) bool {
		matches, _ := path.Match(pattern, place) // a malformed one matches nothing
		return matches
	})
}

var patternForm = regexp.MustCompile(`^(agents|functions|jobs|models|sandboxes)/[a-z0-9*-]+$`)

// Check refuses entries that can match no workload.
func Check(labels map[string]string) error {
	for _, l := range []Label{Calls, Callers} {
		for _, pattern := range l.patterns(labels) {
			if !patternForm.MatchString(pattern) {
				return errs.E("", errs.Invalid, fmt.Sprintf(
					"label %s: %.80q must be agents/, functions/, jobs/, models/ or sandboxes/ and a name, which may have *", l, pattern), nil)
			}
		}
	}
	return nil
}

// Refusal is the error for a call that no label allows.
func Refusal(caller, target string) error {
	fix := fmt.Sprintf("add %s to its label %s", target, Calls)
	if strings.HasPrefix(target, "sandboxes/") {
		fix = fmt.Sprintf("add %s to that sandbox's label %s", caller, Callers)
	}
	return errs.E("", errs.Access, fmt.Sprintf("%s needs an API key to reach %s: set BL_API_KEY in its environment, or %s", caller, target, fix), nil)
}
