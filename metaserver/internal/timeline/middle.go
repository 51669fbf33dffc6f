package timeline

import "agentdrive/internal/kv"

// Middle returns the time before which the older half of the intervals has ended, and at least one.
// Half of the time would not do, since it may have no change.
func (t *Timeline) Middle(v kv.View) (int64, error) {
	for n := (t.First+t.Last)/2 + 1; n <= t.Last; n++ {
		if m, err := t.moment(v, n); err != nil || !m.Continues {
			return m.Changed + 1, err
		}
	}
	return t.Changed + 1, nil
}
