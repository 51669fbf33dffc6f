package kernel

// AtLimit concerns only a mount's requests.
func (*Call) AtLimit() error { return nil }
