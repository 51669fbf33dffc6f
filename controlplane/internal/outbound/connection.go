package outbound

// Endpoint is the setting that holds a connection's URL.
const Endpoint = "endpoint"

// Connection is an integration connection with its secrets decrypted.
type Connection struct {
	Workspace, Name string
	UID             string
	Generation      uint64
	Integration     string
	Config, Secret  map[string]string
}

// Integration describes the connections to one outside service.
type Integration struct {
	Name     string  `json:"name"`
	Use      string  `json:"use" enum:"model,function,telemetry"`
	Endpoint string  `json:"endpoint,omitempty" doc:"The default of config.endpoint"`
	Secret   []Field `json:"secret,omitempty"`
	Config   []Field `json:"config,omitempty"`
}

// Field is a secret or a setting of a connection.
type Field struct {
	Name     string   `json:"name"`
	Required bool     `json:"required" doc:"No secret is required with config.endpoint"`
	Values   []string `json:"values,omitempty" doc:"The possible values, if they are limited"`
}
