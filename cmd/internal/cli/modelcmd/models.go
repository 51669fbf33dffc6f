// Package modelcmd has the commands for model providers, models and policies.
package modelcmd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/workload"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// apiKind is a kind of resource that is only a record: a connection, a model or a policy.
type apiKind struct {
	name, plural, path string
	help               string
	flags              []cli.Flag // of create and update
	// spec returns the fields that the flags set.
	spec    func(a *cli.App, in *cli.Input) (map[string]any, error)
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
	config, secret                           cli.Pairs

	fallbacksGiven, policiesGiven bool
}

func numberFlag(p *int, name, help string) cli.Flag {
	return cli.Flag{Name: name, To: cli.IntVar(p), Value: "N", NoEnv: true, Help: help}
}

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	o := new(modelOptions)
	connections := apiKind{
		name: "connection", plural: "connections", path: "/integrations/connections", spec: o.connectionSpec,
		help: "A secret whose value is - is read from standard input, which keeps it out of the process list. " +
			"In an update, --config and --secret each replace all earlier values.",
		flags: []cli.Flag{
			cli.TextFlag(&o.integration, "integration", "NAME", "the outside service, such as openai, anthropic, github or otlp"),
			{Name: "config", To: cli.PairsVar(&o.config, "KEY=VALUE"), Value: "KEY=VALUE", NoEnv: true, Help: "a setting, such as endpoint=URL; can be repeated"},
			{Name: "secret", To: cli.PairsVar(&o.secret, "KEY=VALUE"), Value: "KEY=VALUE", NoEnv: true, Help: "a secret, such as apiKey=-; can be repeated"},
		},
		columns: "INTEGRATION\tENDPOINT",
		row:     func(r apiResource) []string { return []string{r.Spec.Integration, r.Spec.Config["endpoint"]} },
	}
	models := apiKind{
		name: "model", plural: "models", path: "/models", spec: o.modelSpec, help: "An update changes only what its flags name.",
		flags: []cli.Flag{
			cli.TextFlag(&o.connection, "connection", "NAME", "connection to the provider"), cli.TextFlag(&o.model, "model", "ID", "the provider's name for the model"),
			{Name: "policies", To: cli.StringVar(&o.policies), Given: &o.policiesGiven, Value: "NAME,...", NoEnv: true, Help: "policies to attach"},
			{
				Name: "fallbacks", To: cli.StringVar(&o.fallbacks), Given: &o.fallbacksGiven, Value: "NAME,...", NoEnv: true,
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
		flags: []cli.Flag{
			numberFlag(&o.total, "total", "limit of input and output tokens"),
			numberFlag(&o.input, "input", "limit of input tokens"), numberFlag(&o.output, "output", "limit of output tokens"),
			cli.TextFlag(&o.per, "per", "UNIT", "unit of the window: minute, hour, day or month"), numberFlag(&o.step, "step", "units per window (default: 1)"),
			cli.TextFlag(&o.locations, "locations", "TYPE:NAME,...", "allowed places, such as continent:eu,country:us,location:lab"),
			cli.TextFlag(&o.flavors, "flavors", "TYPE:NAME,...", "allowed processors, such as cpu:x86"),
		},
		columns: "TYPE\tALLOWS", row: policyRow,
	}
	counts := &cli.Command{
		Name: "policy usage", Run: runPolicyUsage, Args: []cli.Arg{{Name: "NAME", Help: "policy name"}}, Flags: in.PlaneFlags(),
		Summary: "show what a policy is attached to, with token counts",
	}
	return slices.Concat(connections.commands(in), models.commands(in),
		[]*cli.Command{workload.Kind("model").RunCommand(in)}, policies.commands(in), []*cli.Command{counts})
}

func (k apiKind) commands(in *cli.Input) []*cli.Command {
	name := []cli.Arg{{Name: "NAME", Help: k.name + " name"}}
	return []*cli.Command{
		{
			Name: k.name + " create", Run: k.write(http.MethodPost, "created"), Args: name,
			Flags: in.PlaneFlags(k.flags...), Summary: "create a " + k.name, Help: k.help,
		},
		{
			Name: k.name + " update", Run: k.write(http.MethodPut, "updated"), Args: name,
			Flags: in.PlaneFlags(k.flags...), Summary: "change a " + k.name, Help: k.help,
		},
		{Name: k.name + " list", Run: k.list, Flags: in.PlaneFlags(), Summary: "list " + k.plural},
		{Name: k.name + " get", Run: k.get, Args: name, Flags: in.PlaneFlags(), Summary: "show a " + k.name},
		{Name: k.name + " delete", Run: k.delete, Args: name, Flags: in.PlaneFlags(), Summary: "delete a " + k.name},
	}
}

func (o *modelOptions) connectionSpec(a *cli.App, in *cli.Input) (map[string]any, error) {
	spec, secrets := map[string]any{"integration": o.integration}, o.secret.AsMap()
	for key, value := range secrets {
		if value != "-" {
			continue
		}
		if a.Stdin == nil {
			return nil, cli.Usage("pipe the value of the secret %s to standard input", key)
		}
		text, err := io.ReadAll(io.LimitReader(a.Stdin, 1<<20))
		if secrets[key] = strings.TrimSpace(string(text)); err != nil || secrets[key] == "" {
			return nil, errs.E("", errs.Usage, "standard input has no value for the secret "+key, err).WithHint("only one secret can be -")
		}
	}
	for part, values := range map[string]map[string]string{"config": o.config.AsMap(), "secret": secrets} {
		if len(values) > 0 {
			spec[part] = values
		}
	}
	return spec, nil
}

func (o *modelOptions) modelSpec(_ *cli.App, in *cli.Input) (map[string]any, error) {
	spec := map[string]any{"integrationConnections": cli.Words(o.connection), "runtime": map[string]string{"model": o.model}}
	if o.policiesGiven {
		spec["policies"] = cli.Words(o.policies)
	}
	if o.fallbacksGiven {
		spec["fallbacks"] = cli.Words(o.fallbacks)
	}
	return spec, nil
}

func (o *modelOptions) policySpec(_ *cli.App, in *cli.Input) (map[string]any, error) {
	spec := map[string]any{"type": "maxToken", "maxTokens": map[string]any{
		"granularity": o.per, "step": o.step, "input": o.input, "output": o.output, "total": o.total,
	}}
	for _, rule := range [][2]string{{"location", o.locations}, {"flavor", o.flavors}} {
		kind := rule[0]
		var list []map[string]string
		for _, word := range cli.Words(rule[1]) {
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

func (k apiKind) one(in *cli.Input) string { return k.path + "/" + url.PathEscape(in.Args[0]) }

func (k apiKind) write(method, done string) cli.RunFunc {
	return func(ctx context.Context, a *cli.App, in *cli.Input) error {
		spec, err := k.spec(a, in)
		if err != nil {
			return err
		}
		path := k.path
		if method == http.MethodPut {
			path = k.one(in)
		}
		reply, err := a.CallAPI(ctx, in, method, path, map[string]any{"metadata": object.Metadata{Name: in.Args[0]}, "spec": spec})
		if err != nil {
			return err
		}
		return a.Result(reply, "%s %s %s", k.name, in.Args[0], done)
	}
}

func (k apiKind) get(ctx context.Context, a *cli.App, in *cli.Input) error {
	reply, err := a.CallAPI(ctx, in, http.MethodGet, k.one(in), nil)
	if err != nil {
		return err
	}
	text, err := json.MarshalIndent(reply, "", "  ")
	if err != nil {
		return err
	}
	return a.Result(reply, "%s", text)
}

func (k apiKind) delete(ctx context.Context, a *cli.App, in *cli.Input) error {
	if _, err := a.CallAPI(ctx, in, http.MethodDelete, k.one(in), nil); err != nil {
		return err
	}
	return a.Result(map[string]string{"deleted": in.Args[0]}, "%s %s deleted", k.name, in.Args[0])
}

func (k apiKind) list(ctx context.Context, a *cli.App, in *cli.Input) error {
	all := []json.RawMessage{}
	for cursor, more := "", true; more; more = cursor != "" {
		reply, err := a.CallAPI(ctx, in, http.MethodGet, k.path+"?limit=200&cursor="+url.QueryEscape(cursor), nil)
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
	return a.Result(map[string][]json.RawMessage{k.plural: all}, "%s", display.Table(strings.ToUpper(k.name)+"\t"+k.columns, rows))
}

func runPolicyUsage(ctx context.Context, a *cli.App, in *cli.Input) error {
	type user struct {
		Name   string
		Tokens *struct {
			Input, Output, Reserved int64
			Exceeded                bool
			ResetsAt                string
		}
	}
	return cli.ShowReport(ctx, a, in, "/policies/"+url.PathEscape(in.Args[0])+"/usages", func(kinds map[string][]user) string {
		var rows [][]string
		for kind, users := range kinds {
			for _, u := range users {
				row := []string{kind + "/" + u.Name}
				if t := u.Tokens; t != nil {
					row = append(row, cli.Words(fmt.Sprintln(t.Input, t.Output, t.Reserved, t.Exceeded, t.ResetsAt))...)
				}
				rows = append(rows, row)
			}
		}
		slices.SortFunc(rows, slices.Compare)
		return display.Table("WORKLOAD\tINPUT\tOUTPUT\tRESERVED\tEXCEEDED\tRESETS", rows)
	})
}
