package meta

import "time"

// MapLifetime is how long a client may cache an extent map, and on one stream only. Compaction recalls no maps, so
// they can name deleted blocks. For as long, the leader keeps untrusted sessions from publishing other data under those ids.
const MapLifetime = time.Hour
