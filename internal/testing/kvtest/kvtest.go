// Package kvtest has helpers for tests that use package kv.
package kvtest

import (
	"bytes"
	"slices"

	"agentdrive/internal/kv"
)

// ChangedKeys returns the keys with one of the prefixes whose values differ between two views, sorted.
// It is for views in memory, and panics if a read fails.
func ChangedKeys(a, b kv.View, prefixes [][]byte) (keys []string) {
	collect := func(own, other kv.View, prefix []byte) {
		must(own.Scan(prefix, kv.PrefixEnd(prefix), func(key, val []byte) bool {
			otherVal, ok, err := other.Get(key)
			must(err)
			if !ok || !bytes.Equal(val, otherVal) {
				keys = append(keys, string(key))
			}
			return true
		}))
	}
	for _, prefix := range prefixes {
		collect(a, b, prefix)
		collect(b, a, prefix)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
