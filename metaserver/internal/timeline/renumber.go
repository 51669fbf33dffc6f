package timeline

import (
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Heads is the start of the keys by which a group finds its histories. A drive's id follows.
const Heads = string(Prefix) + string(kindHead)

// Renumber changes the layer in a head record. No other record names one.
func Renumber(head []byte, to func(meta.LayerID) meta.LayerID) ([]byte, error) {
	var t Timeline
	err := wire.Unmarshal(head, limitedVersion, &t)
	t.Layer = to(t.Layer)
	return t.encode(), err
}
