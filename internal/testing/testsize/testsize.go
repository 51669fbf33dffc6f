// Package testsize chooses how many seeds or rounds a randomized test runs.
package testsize

// Of returns full under the build tag long, and usual otherwise. scripts/test-long runs
// every package whose tests import this one.
func Of(usual, full int) int {
	if Long {
		return full
	}
	return usual
}
