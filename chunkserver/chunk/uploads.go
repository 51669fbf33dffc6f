package chunk

// Metered is a bit of Grant.Rights. What the grant stores is reported to its group's leader, and
// is subject to a Pause and a Roster. Servers up to release 5fe0fb56 ignore it.
const Metered uint8 = 64

// Pause keeps the Metered sessions of a drive with ids from First to Last from storing blocks.
// They get errs.Again, after which mounts of every release try again.
type Pause struct{ Drive, First, Last uint64 }
