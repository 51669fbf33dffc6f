// Package packaging tests the release packages. Its tests need the build tag "long".
//
// This package is not a supported API.
package packaging
