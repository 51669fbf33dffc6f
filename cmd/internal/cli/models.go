package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// apiKind is a kind of resource that is only a record: a connection, a model or a policy.
type apiKind struct {
	name, plural, path string
	help               string
	flags              []Flag // of create and update
	// spec returns the fields that the flags set.
	spec    func(a *App, in *Input) (map[string]any, error)
	columns string
	row     func(r apiResource) []string
}

// apiResource has the fields that lists show.
type apiResource struct {
	Metadata object.Metadata
	Status   string
	Spec     struct {
		Integration, Type                           string
		Config                                      map[string]string
		Runtime                                     struct{ Model string }
		IntegrationConnections, Policies, Fallbacks []string
		Locations, Flavors                          []struct{ Name string }
		MaxTokens                                   struct {
			Granularity                string
			Step, Input, Output, Total int64
		}
	}
}

type modelOptions struct {
	flavors, locations, per, fallbacks       string
	policies, model, connection, integration string
	step, output, input, total               int
	config, secret                           pairs

	fallbacksGiven, policiesGiven bool
}

func textFlag(p *string, name, value, help string) Flag {
	return Flag{Name: name, To: stringVar(p), Value: value, NoEnv: true, Help: help}
}

func numberFlag(p *int, name, help string) Flag {
	return Flag{Name: name, To: intVar(p), Value: "N", NoEnv: true, Help: help}
}

func (in *Input) planeFlags(more ...Flag) []Flag {
	return slices.Concat(more, []Flag{in.dataFlag(), in.timeoutFlag("the control plane")})
}

// words reads a list that is separated by commas. It is not nil.
func words(text string) []string {
	return append([]string{}, strings.Fields(strings.ReplaceAll(text, ",", " "))...)
}

func modelCommands(in *Input) []*Command {
	o := new(modelOptions)
	connections := apiKind{
		name: "connection", plural: "connections", path: "/integrations/connections", spec: o.connectionSpec,
		help: "A secret whose value is - is read from standard input, which keeps it out of the process list. " +
			"In an update, --config and --secret each replace all earlier values.",
		flags: []Flag{
			textFlag(&o.integration, "integration", "NAME", "the outside service, such as openai, anthropic, github or otlp"),
			{Name: "config", To: pairsVar(&o.config, "KEY=VALUE"), Value: "KEY=VALUE", NoEnv: true, Help: "a setting, such as endpoint=URL; can be repeated"},
			{Name: "secret", To: pairsVar(&o.secret, "KEY=VALUE"), Value: "KEY=VALUE", NoEnv: true, Help: "a secret, such as apiKey=-; can be repeated"},
		},
		columns: "INTEGRATION\tENDPOINT",
		row:     func(r apiResource) []string { return []string{r.Spec.Integration, r.Spec.Config["endpoint"]} },
	}
	models := apiKind{
		name: "model", plural: "models", path: "/models", spec: o.modelSpec, help: "An update changes only what its flags name.",
		flags: []Flag{
			textFlag(&o.connection, "connection", "NAME", "connection to the provider"), textFlag(&o.model, "model", "ID", "the provider's name for the model"),
			{Name: "policies", To: stringVar(&o.policies), Given: &o.policiesGiven, Value: "NAME,...", NoEnv: true, Help: "policies to attach"},
			{
				Name: "fallbacks", To: stringVar(&o.fallbacks), Given: &o.fallbacksGiven, Value: "NAME,...", NoEnv: true,
				Help: "models to try when the provider fails",
			},
		},
		columns: "STATUS\tCONNECTION\tPROVIDER'S NAME\tPOLICIES\tFALLBACKS",
		row: func(r apiResource) []string {
			s := r.Spec
			return []string{
				r.Status, strings.Join(s.IntegrationConnections, ","), s.Runtime.Model,
				strings.Join(s.Policies, ","), strings.Join(s.Fallbacks, ","),
			}
		},
	}
	policies := apiKind{
		name: "policy", plural: "policies", path: "/policies", spec: o.policySpec,
		help: "A policy limits tokens, locations or flavors. An update replaces all of its rules.",
		flags: []Flag{
			numberFlag(&o.total, "total", "limit of input and output tokens"),
			numberFlag(&o.input, "input", "limit of input tokens"), numberFlag(&o.output, "output", "limit of output tokens"),
			textFlag(&o.per, "per", "UNIT", "unit of the window: minute, hour, day or month"), numberFlag(&o.step, "step", "units per window (default: 1)"),
			textFlag(&o.locations, "locations", "TYPE:NAME,...", "allowed places, such as continent:eu,country:us,location:lab"),
			textFlag(&o.flavors, "flavors", "TYPE:NAME,...", "allowed processors, such as cpu:x86"),
		},
		columns: "TYPE\tALLOWS", row: policyRow,
	}
	counts := &Command{
		Name: "policy usage", Run: runPolicyUsage, Args: []Arg{{Name: "NAME", Help: "policy name"}}, Flags: in.planeFlags(),
		Summary: "show what a policy is attached to, with token counts",
	}
	return slices.Concat(connections.commands(in), models.commands(in),
		[]*Command{servedKind("model").runCommand(in)}, policies.commands(in), []*Command{counts})
}

func (k apiKind) commands(in *Input) []*Command {
	name := []Arg{{Name: "NAME", Help: k.name + " name"}}
	return []*Command{
		{
			Name: k.name + " create", Run: k.write(http.MethodPost, "created"), Args: name,
			Flags: in.planeFlags(k.flags...), Summary: "create a " + k.name, Help: k.help,
		},
		{
			Name: k.name + " update", Run: k.write(http.MethodPut, "updated"), Args: name,
			Flags: in.planeFlags(k.flags...), Summary: "change a " + k.name, Help: k.help,
		},
		{Name: k.name + " list", Run: k.list, Flags: in.planeFlags(), Summary: "list " + k.plural},
		{Name: k.name + " get", Run: k.get, Args: name, Flags: in.planeFlags(), Summary: "show a " + k.name},
		{Name: k.name + " delete", Run: k.delete, Args: name, Flags: in.planeFlags(), Summary: "delete a " + k.name},
	}
}

func (o *modelOptions) connectionSpec(a *App, in *Input) (map[string]any, error) {
	spec, secrets := map[string]any{"integration": o.integration}, o.secret.asMap()
	for key, value := range secrets {
		if value != "-" {
			continue
		}
		if a.Stdin == nil {
			return nil, usage("pipe the value of the secret %s to standard input", key)
		}
		text, err := io.ReadAll(io.LimitReader(a.Stdin, 1<<20))
		if secrets[key] = strings.TrimSpace(string(text)); err != nil || secrets[key] == "" {
			return nil, errs.E("", errs.Usage, "standard input has no value for the secret "+key, err).WithHint("only one secret can be -")
		}
	}
	for part, values := range map[string]map[string]string{"config": o.config.asMap(), "secret": secrets} {
		if len(values) > 0 {
			spec[part] = values
		}
	}
	return spec, nil
}

func (o *modelOptions) modelSpec(_ *App, in *Input) (map[string]any, error) {
	spec := map[string]any{"integrationConnections": words(o.connection), "runtime": map[string]string{"model": o.model}}
	if o.policiesGiven {
		spec["policies"] = words(o.policies)
	}
	if o.fallbacksGiven {
		spec["fallbacks"] = words(o.fallbacks)
	}
	return spec, nil
}

func (o *modelOptions) policySpec(_ *App, in *Input) (map[string]any, error) {
	spec := map[string]any{"type": "maxToken", "maxTokens": map[string]any{
		"granularity": o.per, "step": o.step, "input": o.input, "output": o.output, "total": o.total,
	}}
	for _, rule := range [][2]string{{"location", o.locations}, {"flavor", o.flavors}} {
		kind := rule[0]
		var list []map[string]string
		for _, word := range words(rule[1]) {
			class, name, _ := strings.Cut(word, ":")
			list = append(list, map[string]string{"type": class, "name": name})
			spec["type"], spec[kind+"s"] = kind, list
		}
	}
	return spec, nil
}

func policyRow(r apiResource) []string {
	var rules []string
	for _, allowed := range slices.Concat(r.Spec.Locations, r.Spec.Flavors) {
		rules = append(rules, allowed.Name)
	}
	m := r.Spec.MaxTokens
	for i, limit := range []int64{m.Input, m.Output, m.Total} {
		if limit > 0 {
			rules = append(rules, fmt.Sprintf("%d %s per %d %s", limit, []string{"input", "output", "total"}[i], m.Step, m.Granularity))
		}
	}
	return []string{r.Spec.Type, strings.Join(rules, ", ")}
}

func (k apiKind) one(in *Input) string { return k.path + "/" + url.PathEscape(in.Args[0]) }

// callAPI sends one request, and returns the response.
func (a *App) callAPI(ctx context.Context, in *Input, method, path string, body any) (reply json.RawMessage, err error) {
	err = a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) error { return c.Call(ctx, method, path, body, &reply) })
	return reply, err
}

func (k apiKind) write(method, done string) runFunc {
	return func(ctx context.Context, a *App, in *Input) error {
		spec, err := k.spec(a, in)
		if err != nil {
			return err
		}
		path := k.path
		if method == http.MethodPut {
			path = k.one(in)
		}
		reply, err := a.callAPI(ctx, in, method, path, map[string]any{"metadata": object.Metadata{Name: in.Args[0]}, "spec": spec})
		if err != nil {
			return err
		}
		return a.result(reply, "%s %s %s", k.name, in.Args[0], done)
	}
}

func (k apiKind) get(ctx context.Context, a *App, in *Input) error {
	reply, err := a.callAPI(ctx, in, http.MethodGet, k.one(in), nil)
	if err != nil {
		return err
	}
	text, err := json.MarshalIndent(reply, "", "  ")
	if err != nil {
		return err
	}
	return a.result(reply, "%s", text)
}

func (k apiKind) delete(ctx context.Context, a *App, in *Input) error {
	if _, err := a.callAPI(ctx, in, http.MethodDelete, k.one(in), nil); err != nil {
		return err
	}
	return a.result(map[string]string{"deleted": in.Args[0]}, "%s %s deleted", k.name, in.Args[0])
}

func (k apiKind) list(ctx context.Context, a *App, in *Input) error {
	all := []json.RawMessage{}
	for cursor, more := "", true; more; more = cursor != "" {
		reply, err := a.callAPI(ctx, in, http.MethodGet, k.path+"?limit=200&cursor="+url.QueryEscape(cursor), nil)
		if err != nil {
			return err
		}
		var page struct {
			Data []json.RawMessage
			Meta struct{ NextCursor string }
		}
		if json.Unmarshal(reply, &page.Data) != nil { // not a bare array
			if err := json.Unmarshal(reply, &page); err != nil {
				return err
			}
		}
		all, cursor = append(all, page.Data...), page.Meta.NextCursor
	}
	var rows [][]string
	for _, text := range all {
		var r apiResource
		if err := json.Unmarshal(text, &r); err != nil {
			return err
		}
		rows = append(rows, append([]string{r.Metadata.Name}, k.row(r)...))
	}
	slices.SortFunc(rows, slices.Compare)
	return a.result(map[string][]json.RawMessage{k.plural: all}, "%s", formatTable(strings.ToUpper(k.name)+"\t"+k.columns, rows))
}

// formatTable replaces control characters, because cells may come from workloads.
func formatTable(header string, rows [][]string) string {
	var out strings.Builder
	w := tabwriter.NewWriter(&out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, header)
	for _, row := range rows {
		for i, cell := range row {
			row[i] = strings.Join(strings.FieldsFunc(cell, unicode.IsControl), " ")
		}
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	_ = w.Flush() // a builder does not fail
	return strings.TrimSuffix(out.String(), "\n")
}

// showReport prints the response of a GET, as it is or as the text that format makes of it.
func showReport[T any](ctx context.Context, a *App, in *Input, path string, format func(T) string) error {
	reply, err := a.callAPI(ctx, in, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	var report T
	if err := json.Unmarshal(reply, &report); err != nil {
		return err
	}
	return a.result(reply, "%s", format(report))
}

func runPolicyUsage(ctx context.Context, a *App, in *Input) error {
	type user struct {
		Name   string
		Tokens *struct {
			Input, Output, Reserved int64
			Exceeded                bool
			ResetsAt                string
		}
	}
	return showReport(ctx, a, in, "/policies/"+url.PathEscape(in.Args[0])+"/usages", func(kinds map[string][]user) string {
		var rows [][]string
		for kind, users := range kinds {
			for _, u := range users {
				row := []string{kind + "/" + u.Name}
				if t := u.Tokens; t != nil {
					row = append(row, words(fmt.Sprintln(t.Input, t.Output, t.Reserved, t.Exceeded, t.ResetsAt))...)
				}
				rows = append(rows, row)
			}
		}
		slices.SortFunc(rows, slices.Compare)
		return formatTable("WORKLOAD\tINPUT\tOUTPUT\tRESERVED\tEXCEEDED\tRESETS", rows)
	})
}
