// Package network connects sandboxes to the outside: each has a network
// namespace with one veth pair, behind NAT. A sandbox reaches public addresses,
// the host's name servers and what was allowed by name; not other sandboxes,
// the host, private ranges or metadata services.
//
// The rules stand in the host's namespace, where no sandbox can change them.
// Sandboxes have no IPv6 beyond their own loopback.
//
// This package is not a supported API.
package network
