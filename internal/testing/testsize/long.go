//go:build long

package testsize

// Long reports whether the build tag long is set.
const Long = true
