// Package packaging tests the release packages. Its tests need the build tag "long".
package packaging
