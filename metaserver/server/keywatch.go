package server

import "agentdrive/replication/store"

// maxWatchedKeys bounds the keys that a watch collects for each prefix.
const maxWatchedKeys = 1 << 16

// watchKeys starts to watch the keys with some prefixes. The function that it returns must be called once. That function
// ends the watch, and returns the keys that were written meanwhile. complete is false if there may be more.
func (h *host) watchKeys(prefixes [][]byte) (stop func() (written []string, complete bool)) {
	var watches []*store.Watch
	for _, prefix := range prefixes {
		w := h.group.Watch(prefix, maxWatchedKeys)
		takeWritten(w) // the watch collects keys from its first view on
		watches = append(watches, w)
	}
	return func() (written []string, complete bool) {
		complete = true
		for _, w := range watches {
			keys, all := takeWritten(w)
			written, complete = append(written, keys...), complete && all
			w.Close()
		}
		return written, complete
	}
}

func takeWritten(w *store.Watch) (written []string, complete bool) {
	v, written, complete, err := w.View()
	if err == nil {
		v.Release()
	}
	return written, complete
}
