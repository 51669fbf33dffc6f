package display

import (
	"slices"
	"time"

	"agentdrive/controlplane/lifetime"
)

// Lifetime says when a resource will be deleted.
func Lifetime(l lifetime.Lifetime) string {
	switch {
	case l.EndsWith != "":
		return "with " + l.EndsWith
	case l.ExpiresAt.IsZero():
		return "never"
	}
	return l.ExpiresAt.UTC().Format(time.RFC3339)
}

// ExpiresColumn returns the heading and the cells of a table's last column, with their tabs. They are empty if nothing expires.
func ExpiresColumn[T any](rows []T, of func(T) lifetime.Lifetime) (heading string, cell func(T) string) {
	if !slices.ContainsFunc(rows, func(row T) bool { return of(row) != lifetime.Lifetime{} }) {
		return "", func(T) string { return "" }
	}
	return "\tEXPIRES", func(row T) string { return "\t" + Lifetime(of(row)) }
}
