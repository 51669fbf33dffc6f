package replica

import (
	"context"
	"net/http"
	"net/http/httptest"
	"reflect"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/internal/trust"
)

func TestCallerNeedsTheClusterKey(t *testing.T) {
	key, caller := trust.New(), node.Caller{ID: "copy-1", Name: "copy", Ancestors: []string{"source-1"}}
	for signer, want := range map[*trust.Key]node.Caller{key: caller, trust.New(): {}} {
		sent := httptest.NewRequestWithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, caller), "GET", "/", nil)
		PassCaller(sent, signer)
		received := withCaller(sent.WithContext(t.Context()), key)
		got, _ := received.Context().Value(http.LocalAddrContextKey).(node.Caller)
		if !reflect.DeepEqual(got, want) || len(received.Header) > 0 {
			t.Errorf("the services see %#v and %v, want %#v", got, received.Header, want)
		}
	}
}
