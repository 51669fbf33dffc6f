package tree

// mergeUnits merges those children of a directory that belong together, and returns the
// others, which are then merged one by one.
func (p *MergePlan) mergeUnits(_ string, d *pathDiff, _ *comparedFile) ([]*pathDiff, error) {
	return d.children, nil
}
