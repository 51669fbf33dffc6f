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

func textFlag(name, value, help string) Flag {
	return Flag{Name: name, Type: Text, Value: value, NoEnv: true, Help: help}
}

func numberFlag(name, help string) Flag {
	return Flag{Name: name, Type: Number, Value: "N", NoEnv: true, Help: help}
}

func planeFlags(more ...Flag) []Flag {
	return slices.Concat(more, []Flag{dataFlag, timeoutFlag("the control plane")})
}

// words reads a list that is separated by commas. It is not nil.
func words(text string) []string {
	return append([]string{}, strings.Fields(strings.ReplaceAll(text, ",", " "))...)
}

func modelCommands() []*Command {
	connections := apiKind{
		name: "connection", plural: "connections", path: "/integrations/connections", spec: connectionSpec,
		help: "A secret whose value is - is read from standard input, which keeps it out of the process list. " +
			"In an update, --config and --secret each replace all earlier values.",
		flags: []Flag{
			textFlag("integration", "NAME", "the outside service, such as openai, anthropic, github or otlp"),
			{Name: "config", Type: Pairs, Value: "KEY=VALUE", NoEnv: true, Help: "a setting, such as endpoint=URL; can be repeated"},
			{Name: "secret", Type: Pairs, Value: "KEY=VALUE", NoEnv: true, Help: "a secret, such as apiKey=-; can be repeated"},
		},
		columns: "INTEGRATION\tENDPOINT",
		row:     func(r apiResource) []string { return []string{r.Spec.Integration, r.Spec.Config["endpoint"]} },
	}
	models := apiKind{
		name: "model", plural: "models", path: "/models", spec: modelSpec, help: "An update changes only what its flags name.",
		flags: []Flag{
			textFlag("connection", "NAME", "connection to the provider"), textFlag("model", "ID", "the provider's name for the model"),
			textFlag("policies", "NAME,...", "policies to attach"), textFlag("fallbacks", "NAME,...", "models to try when the provider fails"),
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
		name: "policy", plural: "policies", path: "/policies", spec: policySpec,
		help: "A policy limits tokens, locations or flavors. An update replaces all of its rules.",
		flags: []Flag{
			numberFlag("total", "limit of input and output tokens"),
			numberFlag("input", "limit of input tokens"), numberFlag("output", "limit of output tokens"),
			textFlag("per", "UNIT", "unit of the window: minute, hour, day or month"), numberFlag("step", "units per window (default: 1)"),
			textFlag("locations", "TYPE:NAME,...", "allowed places, such as continent:eu,country:us,location:lab"),
			textFlag("flavors", "TYPE:NAME,...", "allowed processors, such as cpu:x86"),
		},
		columns: "TYPE\tALLOWS", row: policyRow,
	}
	counts := &Command{
		Name: "policy usage", Run: runPolicyUsage, Args: []Arg{{Name: "NAME", Help: "policy name"}}, Flags: planeFlags(),
		Summary: "show what a policy is attached to, with token counts",
	}
	return slices.Concat(connections.commands(), models.commands(), []*Command{servedKind("model").runCommand()}, policies.commands(), []*Command{counts})
}

func (k apiKind) commands() []*Command {
	name := []Arg{{Name: "NAME", Help: k.name + " name"}}
	return []*Command{
		{
			Name: k.name + " create", Run: k.write(http.MethodPost, "created"), Args: name,
			Flags: planeFlags(k.flags...), Summary: "create a " + k.name, Help: k.help,
		},
		{
			Name: k.name + " update", Run: k.write(http.MethodPut, "updated"), Args: name,
			Flags: planeFlags(k.flags...), Summary: "change a " + k.name, Help: k.help,
		},
		{Name: k.name + " list", Run: k.list, Flags: planeFlags(), Summary: "list " + k.plural},
		{Name: k.name + " get", Run: k.get, Args: name, Flags: planeFlags(), Summary: "show a " + k.name},
		{Name: k.name + " delete", Run: k.delete, Args: name, Flags: planeFlags(), Summary: "delete a " + k.name},
	}
}

func connectionSpec(a *App, in *Input) (map[string]any, error) {
	spec, secrets := map[string]any{"integration": in.text("integration")}, in.pairs("secret")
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
	for part, values := range map[string]map[string]string{"config": in.pairs("config"), "secret": secrets} {
		if len(values) > 0 {
			spec[part] = values
		}
	}
	return spec, nil
}

func modelSpec(_ *App, in *Input) (map[string]any, error) {
	spec := map[string]any{"integrationConnections": words(in.text("connection")), "runtime": map[string]string{"model": in.text("model")}}
	for _, list := range []string{"policies", "fallbacks"} {
		if in.given[list] {
			spec[list] = words(in.text(list))
		}
	}
	return spec, nil
}

func policySpec(_ *App, in *Input) (map[string]any, error) {
	spec := map[string]any{"type": "maxToken", "maxTokens": map[string]any{
		"granularity": in.text("per"), "step": in.number("step"), "input": in.number("input"), "output": in.number("output"), "total": in.number("total"),
	}}
	for _, kind := range []string{"location", "flavor"} {
		var list []map[string]string
		for _, word := range words(in.text(kind + "s")) {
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

func (k apiKind) write(method, done string) func(context.Context, *App, *Input) error {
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
