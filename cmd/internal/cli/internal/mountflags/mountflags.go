//go:build linux

// Package mountflags has the flags that size the caches of mounts.
package mountflags

import (
	"cmp"
	"math"

	"agentdrive/cmd/internal/cli"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/units"
)

// CacheSizeFlag is --cache-size.
func CacheSizeFlag(p **uint64) cli.Flag {
	return cli.Flag{
		Name: "cache-size", To: cli.SizeVar(p), Value: "SIZE",
		Help: "size of the block cache on disk, shared by all mounts with the same data directory; 0 disables it " +
			"(default: as it is, or else up to 10GiB; none if all servers are on this host)",
	}
}

// CacheBytes turns the value of --cache-size into the size of a client's cache.
func CacheBytes(size *uint64) int64 {
	if size == nil {
		return fuseclient.AutomaticCacheSize
	}
	return int64(min(*size, math.MaxInt64))
}

// MemoryFlag is --mount-memory.
func MemoryFlag(p *string) cli.Flag {
	return cli.Flag{
		Name: "mount-memory", To: cli.StringVar(p), Value: "SIZE",
		Help: "memory for the caches and buffered writes of all drives in this host's sandboxes (default: an eighth of the host's, at least 1GiB)",
	}
}

// ParseMemory returns 0 for the default.
func ParseMemory(text string) (int, error) {
	bytes, err := units.ParseSize(cmp.Or(text, "0"))
	if err != nil || bytes != 0 && bytes < mounter.MinMemory || bytes > math.MaxInt {
		return 0, cli.Usage("--mount-memory is %.40q, but must be a size of at least %dMiB, such as 2GiB", text, mounter.MinMemory>>20)
	}
	return int(bytes), nil
}
