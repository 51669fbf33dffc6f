// Package skipinit keeps the first process of a sandbox from initializing the packages that it never uses.
// Those of the whole program take two thirds of its start, and 4 MiB in every sandbox.
//
// Go has no supported way to do that within one binary, so this package relies on the linker: see tasks.go.
// With another Go release or platform than those listed there, it does nothing.
package skipinit
