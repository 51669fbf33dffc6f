package drive

import (
	"encoding/json"
	"fmt"
	"strings"

	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/metaserver/meta"
)

// relayedCalls checks the calls that the command line of today does not send. bench/tests/clients runs those that it does.
func (f family) relayedCalls() {
	f.createRuled("guarded")
	f.ok(`POST /guarded/fork {"targetName":"unguarded"}`, "")
	f.ok(`PUT /unguarded {"metadata":{"name":"unguarded"},"spec":{"permissions":[{}]}}`, "")
	id := func(name string) uint64 {
		d, err := f.Find(f.Context(), "w", name)
		if err != nil {
			f.Fatal(err)
		}
		return uint64(d.ID)
	}
	guarded, open := id("guarded"), id("unguarded")
	ids := strings.NewReplacer("GUARDED", fmt.Sprint(guarded), "OPEN", fmt.Sprint(open))
	call := func(account, method, text string, names map[uint64]string) error {
		who := identity.Principal{Kind: identity.ServiceAccount, Name: account, Workspace: "w", Role: identity.RoleMember}
		_, err := Relay(f.Context(), f.Service, who, method, remote.Request{Call: json.RawMessage(ids.Replace(text)), Drives: names})
		return err
	}
	for _, c := range []struct {
		account, method, call string
		want                  errs.Kind
	}{
		{"writer", meta.CallRecords, `{}`, errs.Refused},
		{"writer", meta.CallSetQuota, `{"Drive":OPEN}`, errs.Refused},
		{"writer", meta.CallMerge, `{"Drive":OPEN,"NewOption":true}`, errs.Version},
		{"writer", meta.CallMerge, `{"Drive":999}`, errs.Invalid},
		{"stranger", meta.CallDiff, `{"To":{"Drive":OPEN}}`, errs.Access},
		{"stranger", meta.CallDiff, `{"To":{"Drive":OPEN},"From":{"Drive":GUARDED}}`, errs.Access},
		{"stranger", meta.CallDiff, `{"To":{"Drive":OPEN},"From":{"Drive":OPEN},"Parent":true}`, errs.Access},
		{"stranger", meta.CallReadFile, `{"Version":{"Drive":OPEN},"MergeBase":true}`, errs.Access},
		{"subtree", meta.CallDiff, `{"To":{"Drive":GUARDED},"From":{"Drive":OPEN},"Gitignore":true}`, errs.Access},
		{"subtree", meta.CallReadFile, `{"Version":{"Drive":GUARDED},"Path":"L3N1Yi8uLi9m"}`, errs.Access}, // /sub/../f
		{"subtree", meta.CallReadFile, `{"Version":{"Drive":GUARDED},"Path":"L3N1Yi9m","Past":{"Ino":2}}`, errs.Access},
		{"stranger", meta.CallLocks, `{"Drive":GUARDED}`, errs.Access},
		{"subtree", meta.CallLocks, `{"Drive":GUARDED,"Root":"Lw=="}`, errs.Access},         // /
		{"subtree", meta.CallLocks, `{"Drive":GUARDED,"Path":"L3N1Yi8uLg=="}`, errs.Access}, // /sub/..
		{"subtree", meta.CallFeed, `{"Drive":GUARDED,"Path":"/sub/.."}`, errs.Access},
	} {
		if err := call(c.account, c.method, c.call, map[uint64]string{guarded: "guarded", open: "unguarded"}); !errs.Is(err, c.want) {
			f.Errorf("%s %s as %s: %v, want %v", c.method, c.call, c.account, err, c.want)
		}
	}
	if err := call("stranger", meta.CallSetHistory, `{"Drive":GUARDED}`, map[uint64]string{guarded: "unguarded"}); !errs.Is(err, errs.NotExist) {
		f.Errorf("an ID under the name of another drive: %v", err)
	}
	if err := call("reader", meta.CallDiff, `{"To":{"Drive":OPEN}}`, map[uint64]string{open: "unguarded"}); err != nil {
		f.Error(err)
	}
}
