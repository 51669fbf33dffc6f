package server

import "agentdrive/replication/store"

// watchKeys starts to watch the keys with some prefixes. The function that it returns must be called once. That function
// ends the watch, and reports whether it is certain that none of those keys were written meanwhile.
func (h *host) watchKeys(prefixes [][]byte) (stop func() (unchanged bool)) {
	var watches []*store.Watch
	for _, prefix := range prefixes {
		w := h.group.Watch(prefix, 0)
		isUnchanged(w) // the watch collects keys from its first view on
		watches = append(watches, w)
	}
	return func() bool {
		unchanged := true
		for _, w := range watches {
			unchanged = isUnchanged(w) && unchanged
			w.Close()
		}
		return unchanged
	}
}

func isUnchanged(w *store.Watch) bool {
	v, written, complete, err := w.View()
	if err == nil {
		v.Release()
	}
	return complete && len(written) == 0
}
