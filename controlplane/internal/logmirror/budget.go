package logmirror

import (
	"cmp"
	"io/fs"
	"maps"
	"os"
	"slices"
)

const (
	// totalBytes bounds the copy before compression, and so the time to restore it.
	totalBytes = 64 << 20
	// minCharge is what a small segment counts as, which bounds the number of records.
	minCharge = 16 << 10
)

// shares returns how many of its last segments each file may store. Files take one in turn,
// so that a large log does not displace the others.
func (m *Mirror) shares() map[string]int {
	files := map[string]fs.FileInfo{}
	for _, name := range m.localNames() {
		if info, err := os.Stat(m.localPath(name)); err == nil {
			files[name] = info
		}
	}
	names := slices.SortedFunc(maps.Keys(files), func(a, b string) int {
		return cmp.Or(files[b].ModTime().Compare(files[a].ModTime()), cmp.Compare(a, b))
	})
	shares, left := map[string]int{}, cmp.Or(m.budget, totalBytes)
	for taken := int64(0); len(names) > 0; taken += segmentBytes {
		names = slices.DeleteFunc(names, func(name string) bool { return files[name].Size() <= taken })
		for _, name := range names {
			if left -= min(max(files[name].Size()-taken, minCharge), segmentBytes); left < 0 {
				return shares
			}
			shares[name]++
		}
		slices.Sort(names) // only the first turn goes by age, or each new line would move segments
	}
	return shares
}
