package platform

// resourceKind describes the resources of one kind for TestRoundTrip.
type resourceKind struct {
	path string
	// sample creates one. A field whose name ends in "?" is optional, a string that starts
	// with "~" is an enumeration, "|" separates choices, and NAME is the resource's name.
	sample string
	// zeros are the fields of the Go SDK's type that our schema does not describe. The
	// element of a list stands for all its elements.
	zeros string
}

const (
	sampleMetadata = `"metadata": {"name": "NAME", "displayName?": "Shown", "externalId?": "e-1",
		"labels?": {"a?": "b", "empty?": "", "x-blaxel-auto-generated?": "true"}}`
	sampleRuntime = `"image": "blaxel/base-image", "memory?": 512,
		"envs?": [{"name": "A", "value?": "a", "secret?": true}, {"name": "B", "value": "b"}]`
	sampleVolumes = `"volumes?": [{"name": "tmp", "mountPath": "/scratch", "type": "~ephemeral", "sizeMb": 1024}]`
	sampleDrives  = `"drives?": [{"name": "shared", "mountPath": "/shared", "readOnly?": true, "acl?": true, "inotify?": true, "noInotify?": true}]`
	sampleServing = sampleVolumes + `,` + sampleDrives + `, "enabled?": false, "public?": true, "policies?": ["shared"],
		"triggers?": [
			{"type": "~http", "id?": "t", "enabled?": false, "configuration?": {"authenticationType?": "~public|private", "retry?": 2}},
			{"type": "~http", "configuration": {"path": "/hooks/NAME"}},
			{"type": "~http-async", "configuration?": {"timeout?": 60, "callbackUrl?": "https://callback.test/"}}]`

	zeroDeployment = `"revision": {"active": "", "canary": "", "canaryPercent": 0, "stickySessionTtl": 0, "traffic": 0},
		"triggers": [{"configuration": {"authenticationType": "", "callbackSecret": "", "callbackUrl": "", "path": "", "retry": 0,
			"schedule": "", "tasks": [], "timeout": 0}}]`
)

var resourceKinds = []resourceKind{
	{"/sandboxes", `{` + sampleMetadata + `, "spec": {` + sampleVolumes + `,
		"runtime": {` + sampleRuntime + `, "ttl?": "9h", "expires?": "2200-01-01T00:00:00Z", "storageMb?": 1024, "terminationGracePeriodSeconds?": 5,
			"extraArgs?": {"tun": "~enabled|disabled"}, "ports?": [{"target": 3000, "name?": "web", "protocol?": "~HTTP|TCP|UDP|TLS"}]},
		"lifecycle?": {"terminatedRetention?": "1h", "expirationPolicies?": [{"type": "~ttl-idle|ttl-max-age", "value": "9h", "action?": "~delete"}]},
		"network?": {"allowedDomains?": ["a.test"], "forbiddenDomains?": ["b.test"], "proxy?": {"allowedDomains?": ["c.test"], "bypass?": ["d.test"],
			"routing?": [
				{"destinations": ["a.test"], "headers": {"K": "{{SECRET:k}}"}, "secrets": {"k": "1"}},
				{"destinations": ["a.test|c.test"], "body": {"l": "{{SECRET:l}}"}, "secrets": {"l": "2"}}]}}}}`,
		`{"errors": [], "nodeGeneration": "", "spec": {"network": {"allowedDomains": [], "forbiddenDomains": [], "subnet": "",
			"egress": {"gateway": "", "mode": "", "policies": []}, "firewall": {"rulesets": []},
			"proxy": {"allowedDomains": [], "forbiddenDomains": [], "bypass": [], "routing": [{"body": {}, "headers": {}, "secrets": {}, "workspaceSecrets": []}]}}}}`},
	{"/agents", `{` + sampleMetadata + `, "spec": {` + sampleServing + `, "runtime": {` + sampleRuntime + `, "minScale?": 1, "maxScale?": 3}}}`,
		`{"spec": {` + zeroDeployment + `, "repository": {"type": "", "url": ""}}}`},
	{"/agents", `{` + sampleMetadata + `, "spec": {"runtime": {` + sampleRuntime + `},
		"triggers": [{"type": "~cron", "enabled?": false, "configuration": {"schedule": "0 0 1 1 *"}}]}}`,
		`{"spec": {` + zeroDeployment + `}}`},
	{"/functions", `{` + sampleMetadata + `, "spec": {` + sampleServing + `, "runtime": {` + sampleRuntime + `, "transport?": "~stdio|http-stream"}}}`,
		`{"spec": {` + zeroDeployment + `, "runtime": {"ports": []}}}`},
	{"/jobs", `{` + sampleMetadata + `, "spec": {` + sampleVolumes + `,` + sampleDrives + `, "enabled?": false, "policies?": ["shared"],
		"runtime": {` + sampleRuntime + `, "timeout?": 60, "maxRetries?": 2, "maxConcurrentTasks?": 3},
		"triggers?": [
			{"type": "~cron", "enabled?": false, "configuration": {"schedule": "0 0 1 1 *", "tasks?": [{"zero": 0, "empty": ""}]}},
			{"type": "~drive", "id?": "t", "configuration": {"drive": "shared", "drivePath?": "/in"}},
			{"type": "~drive", "configuration": {"drive": "shared", "drivePath": "/other"}}]}}`,
		`{"spec": {` + zeroDeployment + `, "githubRunner": {"repositories": []}, "runtime": {"diskPercent": 0, "ports": []}}}`},
	{"/models", `{` + sampleMetadata + `, "spec": {"enabled?": false, "integrationConnections": ["shared"], "timeout?": 30,
		"runtime": {"model": "m", "type?": "~openai"}}}`,
		`{"events": [], "spec": {"flavors": [], "sandbox": false, "runtime": {"endpointName": ""}}}`},
	{"/policies", `{` + sampleMetadata + `, "spec": {"type": "~maxToken", "resourceTypes?": ["~model|agent"],
		"maxTokens": {"granularity": "~hour|day", "step?": 2, "input?": 5, "total": 9}}}`,
		`{"spec": {"sandbox": false, "maxTokens": {"ratioInputOverOutput": 0}}}`},
	{"/policies", `{` + sampleMetadata + `, "spec": {"type": "~location", "locations": [{"type": "~country", "name": "~fr|us"}]}}`, `{}`},
	{"/integrations/connections", `{` + sampleMetadata + `, "spec": {"integration": "own", "config?": {"A": "a"}, "secret?": {"B": "b"}}}`,
		`{"spec": {"sandbox": false}}`},
	{"/drives", `{` + sampleMetadata + `, "spec?": {"permissions?": [
		{"labels?": {"a": "b"}, "mode?": "~read|read-write", "path?": "/p"}, {"append": true}]}}`, `{"state": {"s3Url": ""}}`},
	{"/volumes", `{` + sampleMetadata + `, "spec": {"size": 1024, "region?": "local"}}`, `{"terminatedAt": ""}`},
	{"/volume_templates", `{` + sampleMetadata + `, "spec?": {"description?": "d", "defaultSize?": 1024}}`, `{}`},
	{"/customdomains", `{"metadata": {"name": "NAME.example.test", "labels?": {"a": "b"}}, "spec?": {"domainType?": "~previews"}}`, `{}`},
	{"/sandboxes/shared/previews", `{"metadata": {"name": "NAME", "displayName?": "Shown"}, "spec": {"port": 3000, "public?": true,
		"prefixUrl?": "NAME", "ttl?": "9h", "requestHeaders?": {"A": "a"}, "responseHeaders?": {"B": "b"}}}`,
		`{"events": [], "metadata": {"createdBy": "", "updatedBy": ""}}`},
	{"/sandboxes/shared/schedules", `{"id": "NAME", "type": "~cron", "value": "0 0 1 1 *", "maxExecutions?": 5,
		"input": {"command": "true", "env?": {"A": "a"}, "keepAlive?": false, "timeout?": 0, "workingDir?": "/tmp"}}`, `{}`},
	{"/workspaces", `{"name": "NAME", "displayName?": "Shown", "labels?": {"a": "b"}}`,
		`{"region": "", "groupMappings": [], "hipaaInfo": {"accountEnabled": false, "unsafe": {"enabled": false, "updatedAt": ""}},
			"runtime": {"generation": "", "sandbox": {"disableProcessLogging": false}}}`},
}
