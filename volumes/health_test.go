package volumes

import (
	"testing"
	"time"
)

func TestOnlyConfirmedHoldersAreGood(t *testing.T) {
	now := time.Now()
	for _, tt := range []struct {
		health     string
		age        time.Duration
		hasSession bool
		want       State
	}{
		{healthGood, time.Hour, true, Attached},
		{healthGood, 0, false, Unknown},
		{healthFailed, 0, true, Failed},
		{healthFailed, 0, false, Failed},
		{"", 0, true, Unknown},
		{"of a later version", 0, true, Unknown},
		{healthStarting, time.Second, false, Attaching},
		{healthStarting, time.Hour, true, Unknown},
		{healthStarting, -time.Hour, false, Unknown}, // the holder's clock is wrong
	} {
		h := Holder{Health: tt.health, Failure: "a reason", Since: now.Add(-tt.age)}
		got := h.condition(tt.hasSession, now)
		if got.State != tt.want || (got.Why != "") != (tt.want == Failed || tt.want == Unknown) {
			t.Errorf("%+v: got %+v", tt, got)
		}
	}
}
