package cli

// HostDeps is empty, because servers and mounts need Linux.
type HostDeps struct{}
