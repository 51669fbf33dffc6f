package platform

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/service/build"
	"agentdrive/controlplane/internal/service/drive"
	"agentdrive/controlplane/internal/service/drivefiles"
	"agentdrive/fuseclient"
	"agentdrive/metaserver/metaclient"
)

// A schema is named after its Go type and package, so moving a type would rename it in generated clients.
func TestMovedTypesKeepTheirSchemaNames(t *testing.T) {
	server, err := api.New(api.Options{Who: new(identity.Directory)},
		new(build.Service), &drive.Service{Meta: new(metaclient.Client)}, &drivefiles.Service{Link: new(fuseclient.Link)})
	if err != nil {
		t.Fatal(err)
	}
	reply := httptest.NewRecorder()
	server.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/v0/openapi.json", nil))
	var openAPI document
	if err := json.Unmarshal(reply.Body.Bytes(), &openAPI); err != nil {
		t.Fatal(err)
	}
	for name, field := range map[string]string{
		"BuildLogLine": "severity", "DriveHistory": "ancestors", "ConsoleListing": "entries", "ConsoleEntry": "escapedName", "ConsoleContent": "data",
	} {
		if child(openAPI, "components.schemas."+name+".properties."+field) == nil {
			t.Errorf("the document has no schema %s with the field %s", name, field)
		}
	}
}
