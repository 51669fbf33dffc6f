// Package scenes plays what goes wrong between two mounts of shared
// filesystems, on real mounts with real programs: one test for each scene.
//
// Once a call on one mount has returned, the other must show its effect at once; no
// test waits for that. Each test logs the longest wait of each kind of step. A step of
// a few calls fails if it takes half the session TTL, unless a session has to expire.
//
//	go test ./bench/tests/scenes -v -run .                         # every scene
//	go test ./bench/tests/scenes -v -run LeaderFails -failures 10  # time without service
//	go test ./bench/tests/scenes -run RemoveMany -many 100000
//
// The tests need root and /dev/fuse, and are skipped, saying so, where either
// lacks. Those that hold files while a mount's daemon stands still do it in a
// process of their own (hand): the test's own children would wait for it.
//
// This package is not a supported API.
package scenes
