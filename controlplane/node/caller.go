package node

// Caller is the sandbox that has opened a connection to APISocket or GatewaySocket. Such a
// connection has it as its local address, which net/http puts in the context of each request.
type Caller struct {
	ID, Name string // as in its Spec; only a virtual machine has the Name
	// Ancestors are the IDs of the sandboxes from whose memory it continues.
	Ancestors []string
}

// Network implements net.Addr.
func (Caller) Network() string { return "sandbox" }

// String implements net.Addr.
func (c Caller) String() string { return c.ID }
