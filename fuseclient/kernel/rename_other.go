//go:build linux && !amd64

package kernel

const oldRename, oldOpen = -1, -1

var olderPathCalls []int
