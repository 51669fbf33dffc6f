package node

import (
	"cmp"
	"strconv"
	"strings"

	"agentdrive/internal/errs"
)

// NestedLabel asks for a workload whose programs can create namespaces and mount, as bubblewrap and Podman do.
const NestedLabel = "agentdrive-nested"

// ParseNested returns the value of NestedLabel.
func ParseNested(labels map[string]string) (bool, error) {
	nested, err := strconv.ParseBool(cmp.Or(strings.ToLower(strings.TrimSpace(labels[NestedLabel])), "false"))
	if err != nil {
		return false, errs.Invalidf("label %s is %.40q, but must be true or false", NestedLabel, labels[NestedLabel])
	}
	return nested, nil
}

// Nested reports whether the workload has asked for nesting. The API has refused invalid values of the label.
func (s Spec) Nested() bool {
	nested, _ := ParseNested(s.Labels)
	return nested
}
