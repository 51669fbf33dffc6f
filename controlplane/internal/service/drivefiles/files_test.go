package drivefiles

import (
	"context"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestPagesCoverTheDirectoryInOrder(t *testing.T) {
	var want []string
	for i := range 40 {
		want = append(want, fmt.Sprintf("z-dir-%02d", i))
	}
	for i := range 260 {
		want = append(want, fmt.Sprintf("File-%03d\xff", i))
	}
	listed := slices.Clone(want)
	rand.New(rand.NewPCG(1, 2)).Shuffle(len(listed), func(i, j int) { listed[i], listed[j] = listed[j], listed[i] })
	all := func(yield func(meta.DirEntry, error) bool) {
		for _, name := range listed {
			e := meta.DirEntry{Name: name}
			if name[0] == 'z' {
				e.Attr.Mode = meta.ModeDir
			}
			yield(e, nil)
		}
	}
	for filter, want := range map[string][]string{"": want, "File-1": want[140:240], "none": nil} {
		for _, limit := range []int{1, 7, 100, 300} {
			var got []string
			for after, more := "", true; more; {
				page, l, err := selectPage(all, func(e meta.DirEntry) bool { return strings.Contains(e.Name, filter) }, after, limit)
				if err != nil || l.Total != len(want) || len(page) == 0 && after != "" {
					t.Fatalf("filter %q, limit %d: %d names of %d: %v", filter, limit, len(page), l.Total, err)
				}
				for _, e := range page {
					got = append(got, e.Name)
				}
				key, _ := base64.RawURLEncoding.DecodeString(l.NextCursor)
				after, more = string(key), l.NextCursor != ""
			}
			if !slices.Equal(got, want) {
				t.Errorf("filter %q, limit %d: %q", filter, limit, got)
			}
		}
	}
}

func TestAccessAndValidation(t *testing.T) {
	s := &Service{Link: new(fuseclient.Link), Access: func(context.Context, identity.Principal, string) (Access, error) {
		return Access{}, errs.E("", errs.NotExist, "no such drive", nil)
	}}
	for _, c := range []struct {
		role    identity.Role
		request string
		status  int
		body    string
	}{
		{identity.RoleWorkload, "GET files", 403, "API key"},
		{identity.RoleWorkload, "GET content?path=/a", 403, "API key"},
		{identity.RoleWorkload, "PUT content?path=/a", 403, "API key"},
		{identity.RoleWorkload, "GET archive", 403, "API key"},
		{identity.RoleWorkload, "PUT archive", 403, "API key"},
		{identity.RoleMember, "GET archive", 404, "no such drive"},
		{identity.RoleMember, "PUT archive?path=/a/../b", 400, ".."},
		{identity.RoleWorkload, "POST rename?path=/a", 403, "API key"},
		{identity.RoleWorkload, "DELETE files?path=/a", 403, "API key"},
		{identity.RoleWorkload, "DELETE folders?path=/a", 403, "API key"},
		{identity.RoleWorkload, "POST folders?path=/a", 403, "API key"},
		{identity.RoleMember, "POST folders?path=/a/../b", 400, "must name a directory"},
		{identity.RoleMember, "GET files", 404, "no such drive"},
		{identity.RoleMember, "GET files?limit=1001", 400, "1 to 1000"},
		{identity.RoleMember, "GET files?cursor=!", 400, "nextCursor"},
		{identity.RoleMember, "GET files?path=%00", 400, "NUL"},
		{identity.RoleMember, "GET content?offset=-1", 400, "offset"},
	} {
		client := apitest.New(t, apitest.As{Kind: identity.User, Workspace: "default", Role: c.role}, s)
		method, route, _ := strings.Cut(c.request, " ")
		if got := client.Do(method, "/v0/drives/d/"+route, nil); got.Status != c.status || !strings.Contains(string(got.Body), c.body) {
			t.Errorf("%s, %s: %d %s", c.role, c.request, got.Status, got.Body)
		}
	}
}
