package node

import "agentdrive/internal/errs"

// Pool keeps sandboxes ready that have run nothing yet. A start with the same image and memory takes one of them.
type Pool struct {
	Image     string `json:"image"`
	Workspace string `json:"workspace"` // of a built image
	MemoryMiB int    `json:"memory"`
	Region    string `json:"region"` // only for pods
	Size      int    `json:"size"`
}

// Check refuses a pool that no runtime could fill.
func (p Pool) Check() error {
	const minMemoryMiB = 64
	if p.Image == "" || p.MemoryMiB < minMemoryMiB || p.Size < 0 {
		return errs.Invalidf("a pool needs an image, a memory of at least %d (MiB), and a size that is not negative", minMemoryMiB)
	}
	return nil
}
