package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// HasUnpublished reports whether the servers lack some of a file's data.
func (c *Client) HasUnpublished(ino meta.Ino) bool {
	f, ok := c.wb.files.Get(ino)
	return ok && f.hasUnpublished()
}

// sharesPages reports whether this mount has a meta.SharedPagesLock, and so no handle that can write the file.
func (fl *fileLocks) sharesPages(ino meta.Ino) bool {
	return slices.ContainsFunc(fl.table.OwnedOn(ino, 0), meta.FileLock.SharesPages)
}
