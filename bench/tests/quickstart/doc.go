// Package quickstart takes a real cluster through the manual's fork, merge and undo,
// and through the death of its leader. It needs only Go, so `make test` runs it on every host.
//
// This package is not a supported API.
package quickstart
