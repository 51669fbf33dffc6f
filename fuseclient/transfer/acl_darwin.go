package transfer

import (
	"context"
	"os"
)

// macOS has no POSIX ACLs.

func (*localDir) acl(context.Context, string) ([]byte, error)     { return nil, nil }
func (*localDir) keepACL(context.Context, string, *os.File) error { return nil }
