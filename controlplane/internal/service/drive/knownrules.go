package drive

import (
	"context"
	"encoding/json"
	"sync"
)

// knownRules has every distinct list of permissions that a drive has had since this process began to lead.
// Many drives have the same list, because forks inherit it.
type knownRules struct {
	loaded sync.Map // workspaces whose stored drives were noted
	lists  sync.Map // rulesKey -> []Permission
}

type rulesKey struct{ workspace, rules string }

// note must come before r is stored.
func (k *knownRules) note(r *resource) {
	text, _ := json.Marshal(r.Spec.Permissions) // strings and booleans
	k.lists.LoadOrStore(rulesKey{r.Workspace, string(text)}, r.Spec.Permissions)
}

// mayHaveRules returns false only if no drive of the workspace has permissions that match. Only its first call reads drives.
func (s *Service) mayHaveRules(ctx context.Context, workspace string, match func([]Permission) bool) (bool, error) {
	if _, loaded := s.rules.loaded.Load(workspace); !loaded {
		if err := s.Drives.Each(ctx, workspace, func(r *resource) error { s.rules.note(r); return nil }); err != nil {
			return false, err
		}
		s.rules.loaded.Store(workspace, true)
	}
	for key, rules := range s.rules.lists.Range {
		if key.(rulesKey).workspace == workspace && match(rules.([]Permission)) {
			return true, nil
		}
	}
	return false, nil
}
