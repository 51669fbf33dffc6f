// Package sys has the system calls and flags that differ between Linux and macOS, for the packages
// that the command line needs on both. Where macOS has nothing similar, a call fails with ENOSYS.
// Code that runs only on Linux uses package unix directly.
package sys
