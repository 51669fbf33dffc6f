// Package search finds files by name, by likeness and by content.
//
// Names are found by walking: listing is bound by the kernel, and a second
// program would not make it faster. Content is searched by ripgrep where the
// image has it, otherwise by a walk that gives the same answers in the same
// order, slower. Results come in the order of a sorted walk, so that a limit
// cuts at the same place every time.
//
// This package is not a supported API.
package search
