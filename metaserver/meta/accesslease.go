package meta

// HeaderAccessLeases is a gRPC header of a client's stream. It says that the client understands an
// access lease: a read lease on a directory that covers only its mode and owner, and so is not
// recalled when its entries change. The reply to a GetAttr grants one by listing the directory
// twice, with LeaseRead and then with LeaseNone. Everywhere else it counts as LeaseRead.
const HeaderAccessLeases = "agentdrive-access-leases"
