package serving

import "agentdrive/internal/manifest"

// Seal encrypts a variable for another service. A masked value keeps its stored form.
func (s *Service) Seal(workspace string, v manifest.Variable, stored []manifest.Variable) (manifest.Variable, error) {
	return s.vault.seal(workspace, v, stored)
}

// Open decrypts the result of Seal.
func (s *Service) Open(workspace string, v manifest.Variable) (string, error) {
	return s.vault.open(workspace, v)
}
