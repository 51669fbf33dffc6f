package api

import (
	"maps"
	"math"
	"slices"

	"agentdrive/internal/errs"
)

// CheckExactNumbers refuses a field of free-form JSON in which decoding may have rounded an integer.
func CheckExactNumbers(field string, value any) error {
	if hasInexactNumber(value) {
		return errs.E("", errs.Invalid, field+" has a number of 2^53 or more, which would be rounded; send it as a string", nil)
	}
	return nil
}

func hasInexactNumber(value any) bool {
	switch value := value.(type) {
	case float64:
		return math.Abs(value) >= 1<<53
	case []any:
		return slices.ContainsFunc(value, hasInexactNumber)
	case map[string]any:
		return hasInexactNumber(slices.Collect(maps.Values(value)))
	}
	return false
}
