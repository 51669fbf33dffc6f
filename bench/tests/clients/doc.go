// Package clients runs the public clients of the platform, as they are
// published, against this one: `@blaxel/core` of npm and `blaxel` of PyPI, and
// the requests of the command line `bl`.
//
// One cluster serves all cases. A program for each client (testdata) does what
// the clients' documentation shows, and tells each case as one line of JSON,
// which becomes a subtest. See DESIGN.md.
//
// This package is not a supported API.
package clients
