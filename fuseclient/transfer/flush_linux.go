package transfer

import "os"

func syncFile(f *os.File) error { return f.Sync() }

// flushDisk has nothing to do after syncFile.
func flushDisk(*os.File) error { return nil }
