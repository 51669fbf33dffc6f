package identity_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

const devKey = "adk_0123456789abcdefghij"

func open(t testing.TB, records kernel.Records) *identity.Directory {
	t.Helper()
	d, err := identity.Open(context.Background(), records)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func bearer(credential string) *http.Request {
	r := httptest.NewRequest("GET", "/", nil)
	r.Header.Set("Authorization", "Bearer "+credential)
	return r
}

// allowed checks that a credential is somebody's in a workspace.
func allowed(t *testing.T, d *identity.Directory, credential, workspace string) identity.Principal {
	t.Helper()
	who, err := d.Authenticate(bearer(credential), workspace)
	if err != nil {
		t.Fatalf("in %q: %v", workspace, err)
	}
	return who
}

func denied(t *testing.T, d *identity.Directory, credential, workspace string, want errs.Kind) {
	t.Helper()
	if who, err := d.Authenticate(bearer(credential), workspace); !errs.Is(err, want) {
		t.Errorf("in %q: got %+v, %v; want kind %v", workspace, who, err, want)
	}
}

func TestGrant(t *testing.T) {
	records := kernel.NewMemory()
	for range 2 { // at each start
		d := open(t, records)
		if err := d.Grant(t.Context(), "main", "dev@localhost", devKey); err != nil {
			t.Fatal(err)
		}
		who := allowed(t, d, devKey, "")
		if who.Workspace != "main" || who.Role != identity.RoleAdmin || who.Kind != identity.User || who.Name != "dev@localhost" {
			t.Errorf("got %+v", who)
		}
		denied(t, d, devKey, "other", errs.Access)
		denied(t, d, devKey+"x", "", errs.Refused)
		denied(t, d, "", "", errs.Refused)
	}
	if err := open(t, records).Grant(t.Context(), "main", "a@b", "short"); !errs.Is(err, errs.Invalid) {
		t.Errorf("a short key: %v", err)
	}
}

func TestWhereCredentialsAre(t *testing.T) {
	d := open(t, kernel.NewMemory())
	if err := d.Grant(t.Context(), "main", "dev@localhost", devKey); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*http.Request){
		"Authorization": func(r *http.Request) { r.Header.Set("Authorization", "bearer "+devKey) },
		"the other one": func(r *http.Request) { r.Header.Set("X-Blaxel-Authorization", "Bearer "+devKey) },
		"both": func(r *http.Request) {
			r.Header.Set("X-Blaxel-Authorization", "Bearer "+devKey)
			r.Header.Set("Authorization", "Bearer x")
		},
		"Basic is for others": func(r *http.Request) { r.SetBasicAuth("a", "b"); r.URL.RawQuery = "token=" + devKey },
	} {
		r := httptest.NewRequest("GET", "/", nil)
		change(r)
		if _, err := d.Authenticate(r, "main"); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestClientsAndTokens(t *testing.T) {
	ctx, records := t.Context(), kernel.NewMemory()
	d, elsewhere := open(t, records), open(t, records)
	a, secret, err := d.CreateClient(ctx, "main", "ci", "builds")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Login(ctx, "here", a.Name, "ads_wrong"); !errs.Is(err, errs.Refused) {
		t.Errorf("wrong secret: %v", err)
	}
	if _, err := d.Login(ctx, "here", "nobody", secret); !errs.Is(err, errs.Refused) {
		t.Errorf("unknown client: %v", err)
	}
	tokens, err := d.Login(ctx, "here", a.Name, secret)
	if err != nil {
		t.Fatal(err)
	}
	// Clients read iat and exp without checking the signature.
	c := jwt.MapClaims{}
	if _, _, err := jwt.NewParser().ParseUnverified(tokens.Access, c); err != nil || c["exp"].(float64)-c["iat"].(float64) != 7200 {
		t.Errorf("claims %v, %v", c, err)
	}
	who := allowed(t, elsewhere, tokens.Access, "")
	if who.Kind != identity.ServiceAccount || who.ID != a.Name || who.Role != identity.RoleMember || who.Workspace != "main" {
		t.Errorf("got %+v", who)
	}
	denied(t, d, tokens.Access, "other", errs.Access)
	denied(t, d, tokens.Refresh, "", errs.Refused)
	if _, err := d.Refresh(ctx, "here", tokens.Access); !errs.Is(err, errs.Refused) {
		t.Errorf("refreshed by an access token: %v", err)
	}
	again, err := d.Refresh(ctx, "here", tokens.Refresh)
	if err != nil {
		t.Fatal(err)
	}
	allowed(t, d, again.Access, "main")

	// With the account go its tokens and keys, also for one of the same name.
	if _, err := d.Leave(ctx, a.Name, "main"); err != nil {
		t.Fatal(err)
	}
	denied(t, d, again.Access, "", errs.Refused)
	if _, err := d.Refresh(ctx, "here", again.Refresh); !errs.Is(err, errs.Refused) {
		t.Errorf("refreshed after the end: %v", err)
	}
}

// running are the workloads that run, by id, with their labels.
type running map[string]map[string]string

func (r running) Find(_ context.Context, w identity.WorkloadIdentity) (identity.WorkloadIdentity, error) {
	labels, ok := r[w.ID]
	if !ok {
		return w, errs.E("", errs.NotExist, w.ID, nil)
	}
	w.Labels = labels
	return w, nil
}

// A workload is known by its token as long as it runs, with the labels it has now,
// and gets tokens as an OAuth client does.
func TestWorkload(t *testing.T) {
	d, now := open(t, kernel.NewMemory()), running{"sbx-1": {"team": "red"}}
	w := identity.WorkloadIdentity{ID: "sbx-1", Workspace: "main", Place: "sandboxes/s", Name: "s"}
	own, err := d.WorkloadToken(w, "here", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	denied(t, d, own, "", errs.Refused) // nothing runs here
	d.Workloads = now
	login, err := d.Login(t.Context(), "here", "sbx-1", own)
	if err != nil {
		t.Fatal(err)
	}
	again, err := d.Refresh(t.Context(), "here", login.Refresh)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Login(t.Context(), "here", "sbx-2", own); !errs.Is(err, errs.Refused) {
		t.Errorf("as another: %v", err)
	}
	now["sbx-1"] = map[string]string{"team": "blue"}
	for _, token := range []string{own, login.Access, again.Access} {
		who := allowed(t, d, token, "main")
		if who.Kind != identity.Workload || who.Role != identity.RoleWorkload || who.Labels["team"] != "blue" || who.Place != "sandboxes/s" {
			t.Errorf("got %+v", who)
		}
	}
	delete(now, "sbx-1")
	for _, token := range []string{own, login.Access, login.Refresh} {
		denied(t, d, token, "", errs.Refused)
	}
	if _, err := d.Refresh(t.Context(), "here", again.Refresh); !errs.Is(err, errs.Refused) {
		t.Errorf("new tokens after its end: %v", err)
	}
	if _, err := d.Login(t.Context(), "here", "sbx-1", own); !errs.Is(err, errs.Refused) {
		t.Errorf("a login after its end: %v", err)
	}
}

func TestForgedTokens(t *testing.T) {
	d, other := open(t, kernel.NewMemory()), open(t, kernel.NewMemory())
	w := identity.WorkloadIdentity{ID: "sbx-1", Workspace: "main", Name: "s"}
	d.Workloads, other.Workloads = running{w.ID: nil}, running{w.ID: nil}
	good, err := d.WorkloadToken(w, "here", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	allowed(t, d, good, "")
	denied(t, d, good, "other", errs.Access)
	denied(t, other, good, "", errs.Refused)
	old, err := d.WorkloadToken(w, "here", -time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	denied(t, d, old, "", errs.Refused)
	parts := strings.Split(good, ".")
	none := jwt.NewWithClaims(jwt.SigningMethodNone, jwt.MapClaims{"use": "access", "kind": "workload", "workspace": "main", "exp": 4e9})
	unsigned, err := none.SignedString(jwt.UnsafeAllowNoneSignatureType)
	if err != nil {
		t.Fatal(err)
	}
	for _, forged := range []string{unsigned, parts[0] + "." + parts[1] + ".", parts[0] + "." + parts[1] + "." + parts[0], "a.b.c", ".."} {
		denied(t, d, forged, "", errs.Refused)
	}
}

func TestPeople(t *testing.T) {
	ctx, d := t.Context(), open(t, kernel.NewMemory())
	ann, err := d.Invite(ctx, "one", "Ann@example.org", identity.RoleMember)
	if err != nil {
		t.Fatal(err)
	}
	if same, err := d.Invite(ctx, "two", "ann@example.org", identity.RoleAdmin); err != nil || same.Name != ann.Name {
		t.Errorf("one person is two: %v, %v", same, err)
	}
	k, text, err := d.CreateKey(ctx, ann, identity.Principal{ID: ann.Name, Workspace: "one"}, "laptop", time.Hour)
	if err != nil || strings.Contains(k.Name+k.Spec.Name, text) {
		t.Fatalf("%+v, %v", k, err)
	}
	if who := allowed(t, d, text, ""); who.Workspace != "one" || who.Role != identity.RoleMember {
		t.Errorf("got %+v", who)
	}
	if who := allowed(t, d, text, "two"); who.Role != identity.RoleAdmin {
		t.Errorf("got %+v", who)
	}
	if _, err := d.SetRole(ctx, ann.Name, "two", identity.RoleMember); err != nil {
		t.Fatal(err)
	}
	if who := allowed(t, d, text, "two"); who.Role != identity.RoleMember {
		t.Errorf("after the change: %+v", who)
	}
	if list, err := d.Members(ctx, "two", identity.User); err != nil || len(list) != 1 {
		t.Errorf("members %v, %v", list, err)
	}
	if _, err := d.Leave(ctx, ann.Name, "two"); err != nil {
		t.Fatal(err)
	}
	denied(t, d, text, "two", errs.Access)
	allowed(t, d, text, "one")

	// Whoever leaves everything and comes back has none of the old keys.
	if _, err := d.Leave(ctx, ann.Name, "one"); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Invite(ctx, "one", "ann@example.org", identity.RoleMember); err != nil {
		t.Fatal(err)
	}
	denied(t, d, text, "", errs.Refused)
}

func TestKeysEnd(t *testing.T) {
	ctx, d := t.Context(), open(t, kernel.NewMemory())
	ann, err := d.Invite(ctx, "one", "ann@example.org", identity.RoleMember)
	if err != nil {
		t.Fatal(err)
	}
	_, outlived, err := d.CreateKey(ctx, ann, identity.Principal{ID: ann.Name, Workspace: "one"}, "short", time.Nanosecond)
	if err != nil {
		t.Fatal(err)
	}
	denied(t, d, outlived, "", errs.Refused)
	k, text, err := d.CreateKey(ctx, ann, identity.Principal{ID: ann.Name, Workspace: "one"}, "long", 0)
	if err != nil {
		t.Fatal(err)
	}
	token, err := d.BucketToken(ctx, allowed(t, d, text, ""), identity.Bucket{Name: "d"}, "")
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := d.CheckBucketToken(ctx, token); err != nil {
		t.Error(err)
	}
	if err := d.DeleteKey(ctx, ann, "one", k.Name); err != nil {
		t.Fatal(err)
	}
	if _, _, err := d.CheckBucketToken(ctx, token); !errs.Is(err, errs.Refused) {
		t.Errorf("a bucket's token outlives its key: %v", err)
	}
	denied(t, d, text, "", errs.Refused)
	if err := d.DeleteKey(ctx, ann, "one", k.Name); !errs.Is(err, errs.NotExist) {
		t.Errorf("deleted twice: %v", err)
	}
}

// An administrator of one workspace gets no hold of another by a key of somebody
// who is in both.
func TestKeysMadeByOthers(t *testing.T) {
	ctx, d := t.Context(), open(t, kernel.NewMemory())
	ann, err := d.Invite(ctx, "one", "ann@example.org", identity.RoleMember)
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Join(ctx, ann.Name, "two", identity.RoleAdmin); err != nil {
		t.Fatal(err)
	}
	_, text, err := d.CreateKey(ctx, ann, identity.Principal{ID: "bob", Workspace: "one"}, "for ann", 0)
	if err != nil {
		t.Fatal(err)
	}
	denied(t, d, text, "two", errs.Access)
	_, next, err := d.CreateKey(ctx, ann, allowed(t, d, text, "one"), "by ann, or bob", 0)
	if err != nil {
		t.Fatal(err)
	}
	denied(t, d, next, "two", errs.Access)
}

func TestDevices(t *testing.T) {
	ctx, d := t.Context(), open(t, kernel.NewMemory())
	if err := d.Grant(ctx, "main", "dev@localhost", devKey); err != nil {
		t.Fatal(err)
	}
	code, secret, err := d.StartDevice(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.LoginDevice(ctx, "here", secret); !errors.Is(err, identity.ErrWaiting) {
		t.Errorf("before anybody let it in: %v", err)
	}
	if _, err := d.ApproveDevice(ctx, code, "adk_wrong"); !errs.Is(err, errs.Refused) {
		t.Errorf("let in by nobody: %v", err)
	}
	if _, err := d.ApproveDevice(ctx, "AAAA-AAAA", devKey); !errs.Is(err, errs.NotExist) {
		t.Errorf("wrong code: %v", err)
	}
	if _, err := d.ApproveDevice(ctx, strings.ToLower(code), devKey); err != nil {
		t.Fatal(err)
	}
	if _, err := d.ApproveDevice(ctx, code, devKey); !errs.Is(err, errs.NotExist) {
		t.Errorf("let in twice: %v", err)
	}
	if _, err := d.LoginDevice(ctx, "here", secret+"x"); !errs.Is(err, errs.Refused) {
		t.Errorf("wrong secret: %v", err)
	}
	tokens, err := d.LoginDevice(ctx, "here", secret)
	if err != nil {
		t.Fatal(err)
	}
	if who := allowed(t, d, tokens.Access, ""); who.Name != "dev@localhost" || who.Role != identity.RoleAdmin {
		t.Errorf("got %+v", who)
	}
	if _, err := d.LoginDevice(ctx, "here", secret); !errs.Is(err, errs.Refused) {
		t.Errorf("used twice: %v", err)
	}
	for range 250 {
		if _, _, err = d.StartDevice(ctx); err != nil {
			break
		}
	}
	if !errs.Is(err, errs.Busy) {
		t.Errorf("anybody fills the records: %v", err)
	}
	for attempt := range 4 {
		if _, _, err := d.StartDeviceFor(ctx, "another"); errs.Is(err, errs.Busy) != (attempt == 3) {
			t.Errorf("attempt %d of another client: %v", attempt, err)
		}
	}
}

func FuzzCredentials(f *testing.F) {
	d := open(f, kernel.NewMemory())
	d.Workloads = running{"a": nil}
	good, err := d.WorkloadToken(identity.WorkloadIdentity{ID: "a", Workspace: "main"}, "here", time.Hour)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add("eyJhbGciOiJub25lIn0.e30.")
	f.Add("adk_x")
	f.Fuzz(func(t *testing.T, credential string) {
		if _, err := d.Authenticate(bearer(credential), ""); err == nil && strings.TrimSpace(credential) != good {
			t.Errorf("%q is accepted", credential)
		}
	})
}
