package node

// Freezer is implemented by a Runtime that can stop all processes of a sandbox.
type Freezer interface {
	// Freeze returns false, and leaves the sandbox running, if freezing it could
	// hold up other users of its drives.
	Freeze(id string) (bool, error)
	Thaw(id string) error
	// Frozen fails for a sandbox that does not exist or cannot be frozen.
	Frozen(id string) (bool, error)
}

// Standby is implemented by an Agent that freezes idle sandboxes, and thaws them
// when they are used.
type Standby interface {
	// AllowStandby applies until the sandbox or this process ends. It has no effect
	// on a host where standby is off.
	AllowStandby(id string)
	InStandby(id string) bool
}
