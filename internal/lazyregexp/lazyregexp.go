// Package lazyregexp compiles regular expressions at their first use.
//
// A counted repeat such as {1,64} is compiled into that many states. In package
// variables, such expressions took a fifth of the start-up time of every command.
package lazyregexp

import (
	"regexp"
	"sync"
)

// New returns a function that compiles the expression once. That function
// panics if the expression is invalid, as regexp.MustCompile does.
func New(expression string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(expression) })
}
