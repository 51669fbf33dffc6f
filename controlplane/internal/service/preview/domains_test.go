package preview

import (
	"context"
	"strings"
	"testing"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/region"
)

func TestCustomDomains(t *testing.T) {
	scenario(t, func(f *fixture) {
		regions, err := region.Parse("local,far")
		if err != nil {
			f.t.Fatal(err)
		}
		published := map[string][]string{}
		as := func(workspace string) { // also restarts the service
			f.restart()
			f.service.Regions = regions
			f.service.RegionOf = func(context.Context, string, string) (string, error) { return "local", nil }
			f.service.LookupTXT = func(_ context.Context, name string) ([]string, error) { return published[name], nil }
			who := apitest.Admin
			who.Workspace = workspace
			f.Client = apitest.New(f.t, who, f.service)
		}
		register := func(name, region, want string) {
			f.t.Helper()
			d := call[CustomDomain](f, "POST", "/v0/customdomains", `{"metadata": {"name": "`+name+`"}, "spec": {"region": "`+region+`"}}`)
			for record, value := range d.Spec.TXTRecords {
				published[record+"."] = append(published[record+"."], value)
			}
			if got := call[CustomDomain](f, "POST", "/v0/customdomains/"+d.Metadata.Name+"/verify", "").Spec; got.Status != want {
				f.t.Errorf("%s: %+v; want %s", name, got, want)
			}
		}
		refused := func(method, path, body, want string) {
			f.t.Helper()
			if got := f.Do(method, path, body); got.Status < 400 || !strings.Contains(string(got.Body), want) {
				f.t.Errorf("%s %s %s: %d %s; want %s", method, path, body, got.Status, got.Body, want)
			}
		}
		preview := func(domain string) string {
			return `{"metadata": {"name": "x"}, "spec": {"port": 3000, "customDomain": "` + domain + `"}}`
		}
		as("w")
		for _, name := range []string{"com", "10.0.0.1", "a b.test", "x.apps.test", strings.Repeat("a.", 70) + "test"} {
			refused("POST", "/v0/customdomains", `{"metadata": {"name": "`+name+`"}}`, "domain")
		}
		register("*.Bücher.Test.", "local", "verified")
		register("shop.test", "local", "verified")
		register("far.test", "far", "verified")
		refused("POST", previews, preview("far.test"), "region far")
		url := f.create("a", `{"port": 3000, "public": true, "customDomain": "www.shop.test"}`) + "/"
		f.get(f.create("b", `{"port": 3000, "public": true, "customDomain": "bücher.test"}`)+"/", 200)

		as("other")
		f.get(url, 200)
		f.get("http://unknown.shop.test", 404)
		register("shop.test", "local", "failed")
		register("www.shop.test", "local", "failed")
		refused("POST", previews, preview("shop.test"), "verified custom domain")
		call[CustomDomain](f, "DELETE", "/v0/customdomains/shop.test", "")
		f.get(url, 200)

		as("w")
		refused("DELETE", "/v0/customdomains/shop.test", "", "delete it first")
		call[Preview](f, "DELETE", previews+"/a", "")
		call[CustomDomain](f, "DELETE", "/v0/customdomains/shop.test", "")
		refused("POST", previews, preview("shop.test"), "verified custom domain")
	})
}
