package drive

import (
	"encoding/json"
	"fmt"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metatest"
)

// everySetting passes each setting through REST and the relay.
func (f family) everySetting() {
	all := metatest.ChangeAllSettings()
	text, err := json.Marshal(all.To)
	f.must(err)
	f.createRuled("tuned")
	d, err := f.Find(f.Context(), "w", "tuned")
	f.must(err)
	relayed := func(method string, call json.RawMessage) (json.RawMessage, error) {
		who := identity.Principal{Kind: identity.ServiceAccount, Name: "writer", Workspace: "w", Role: identity.RoleMember}
		return Relay(f.Context(), f.Service, who, method, remote.Request{Call: call, Drives: map[uint64]string{uint64(d.ID): "tuned"}})
	}
	wantEverywhere := func(want meta.Settings) {
		f.Helper()
		var rest meta.Settings
		var group meta.GroupReply
		f.must(json.Unmarshal(f.ask(apitest.Admin, "GET /tuned/settings", 200, ""), &rest))
		reply, err := relayed(meta.CallGroup, fmt.Appendf(nil, `{"Group":%d,"Drive":%d}`, d.Group, d.ID))
		f.must(err)
		f.must(json.Unmarshal(reply, &group))
		if relay := group.Drives[0].AllSettings(); len(want.Differing(rest))+len(want.Differing(relay)) > 0 {
			f.Errorf("REST has %+v, and the relay %+v; want %+v", rest, relay, want)
		}
	}
	var values map[string]json.RawMessage
	f.must(json.Unmarshal(text, &values))
	for _, s := range all.To.List() {
		call, err := json.Marshal(meta.SettingsCall{Drive: d.ID, SettingsChange: meta.SettingsChange{Names: []string{s.Name}}})
		f.must(err)
		body := fmt.Sprintf("{%q:%s}", s.JSON, values[s.JSON])
		if s.NeedsClusterKey {
			f.ask(apitest.Admin, "PUT /tuned/settings "+body, 403, "drive set NAME --"+s.Name)
		} else {
			f.ok("PUT /tuned/settings "+body, body)
		}
		if _, err := relayed(meta.CallSetSettings, call); errs.Is(err, errs.Access) != s.NeedsClusterKey { // back to the default
			f.Errorf("%s through the relay: %v", s.Name, err)
		}
		wantEverywhere(meta.Settings{})
	}
	f.must(f.Meta.SetSettings(f.Context(), "tuned", all))
	f.ok("PUT /tuned/settings "+string(text), "")
	f.ok("PUT /tuned/settings {}", "")
	f.ok(`PUT /tuned/settings {"shared_pages":null,"pack_after_seconds":null}`, "")
	wantEverywhere(all.To)
	f.ok(`PUT /tuned/settings {"Shared_Pages":false}`, "")
	all.To.SharedPages = false
	wantEverywhere(all.To)
	f.ask(apitest.Admin, `PUT /tuned/settings {"unknown":1}`, 400, "unknown")
	f.ask(apitest.Admin, `PUT /tuned/settings {"pack_after_seconds":-1}`, 400, "")
}
