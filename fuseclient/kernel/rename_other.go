//go:build !amd64

package kernel

const oldRename = -1

var olderPathCalls []int
