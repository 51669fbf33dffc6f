package oci

import (
	"reflect"
	"testing"

	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func TestGuestTokenCoversOnlyItsMount(t *testing.T) {
	granted := capability.Claims{ID: meta.TokenID{1}, Drive: 2, Group: 1, Path: "/", Issued: 3, Labels: map[string]string{"bearer": "box"}}
	token, err := guestToken(trust.New(), granted, mounter.Mount{Path: "/a/b", Mode: meta.ReadOnly})
	if err != nil {
		t.Fatal(err)
	}
	want := granted // with all that a revocation matches
	want.Path, want.Mode, want.Labels = "/a/b", meta.ReadOnly, map[string]string{"bearer": "box", meta.LabelUntrusted: "true"}
	if got, _, err := capability.Parse(token); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}
