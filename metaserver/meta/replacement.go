package meta

// TempPrefix starts the name of an unfinished file that cannot be unnamed, such as an upload of
// release 0.6. Diffs and merges leave such names out.
const TempPrefix = ".agentdrive-tmp-"

// IsReplacement reports whether an operation is a Link with Replace.
func IsReplacement(op Op) bool {
	x, ok := op.(*Link)
	return ok && x.Replace
}
