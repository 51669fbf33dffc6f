package meta

// HeaderAccessLeases is a gRPC header of a client's stream. It says that the client understands an
// access lease: a read lease on a directory that covers only its mode and owner, and so is not
// recalled when its entries change. The reply to a GetAttr grants one by listing the directory
// twice, with LeaseRead and then with LeaseNone. Everywhere else it counts as LeaseRead.
const HeaderAccessLeases = "agentdrive-access-leases"

// HeaderContendedFiles is a gRPC header of a client's stream. It says that the client understands two replies
// about a file that many mounts change:
//
//   - The reply to a GetAttr lists the file with LeaseNone, to say that it is contended.
//   - The reply to a blocking SetLock, for an exclusive lock of the whole file, may be a *MapResult with the
//     write lease. That lease does not let the client decide the file's locks. The client returns it with the lock.
const HeaderContendedFiles = "agentdrive-contended-files"
