// Package volumelog simulates the write log of a volume. Its tests drive the protocol core,
// package writelog, through seeded schedules with lost, delayed and repeated messages, emptied
// servers, takeovers, expired sessions and steals. They also break each rule on purpose.
//
// This package is not a supported API.
package volumelog
