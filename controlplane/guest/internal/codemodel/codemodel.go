// Package codemodel calls the provider of models that merge edits and rank files.
// The environment of the sandbox selects it.
package codemodel

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

const (
	timeout     = 2 * time.Minute
	maxResponse = 32 << 20
)

// Provider is Morph or Relace.
type Provider struct {
	Name                          string
	key, model, applyURL, rankURL string
}

// FromEnvironment returns errs.Unavailable if no provider is configured.
func FromEnvironment() (*Provider, error) {
	base := func(variable, fallback string) string {
		return strings.TrimRight(cmp.Or(os.Getenv(variable), fallback), "/")
	}
	if key := os.Getenv("RELACE_API_KEY"); key != "" {
		return &Provider{"Relace", key, "auto",
			base("RELACE_BASE_URL", "https://instantapply.endpoint.relace.run") + "/v1/apply/chat/completions",
			base("RELACE_BASE_URL", "https://ranker.endpoint.relace.run") + "/v2/code/rank"}, nil
	}
	if key := os.Getenv("MORPH_API_KEY"); key != "" {
		url := base("MORPH_BASE_URL", "https://api.morphllm.com")
		return &Provider{"Morph", key, cmp.Or(os.Getenv("MORPH_MODEL"), "auto"), url + "/v1/chat/completions", url + "/v1/rerank"}, nil
	}
	return nil, errs.E("", errs.Unavailable,
		"this tool needs a model, and none is configured; create the sandbox with MORPH_API_KEY or RELACE_API_KEY in its environment", nil)
}

type message struct {
	Role    string `json:"role"`
	Content string `json:"content"`
}

// Apply merges an abbreviated edit into code. An empty model is the default one.
func (p *Provider) Apply(ctx context.Context, model, instruction, code, edit string) (string, error) {
	prompt := "<instruction>" + instruction + "</instruction>\n<code>" + code + "</code>\n<update>" + edit + "</update>"
	var reply struct {
		Choices []struct {
			Message      message
			FinishReason string `json:"finish_reason"`
		}
	}
	request := struct {
		Model    string    `json:"model"`
		Messages []message `json:"messages"`
	}{cmp.Or(model, p.model), []message{{"user", prompt}}}
	if err := p.post(ctx, p.applyURL, request, &reply); err != nil {
		return "", err
	}
	if len(reply.Choices) == 0 || reply.Choices[0].Message.Content == "" || cmp.Or(reply.Choices[0].FinishReason, "stop") != "stop" {
		return "", errs.E("", errs.Unavailable, p.Name+" returned an empty or incomplete result; the file is unchanged", nil)
	}
	return reply.Choices[0].Message.Content, nil
}

// File is a candidate of a ranking.
type File struct {
	Path    string  `json:"path"`
	Content string  `json:"content"`
	Score   float64 `json:"score"`
}

// Rank sets the score of each file, from 0 to 1.
func (p *Provider) Rank(ctx context.Context, query string, files []File, tokenLimit int) error {
	type document struct {
		Filename string `json:"filename"`
		Content  string `json:"content"`
	}
	request := struct {
		Query      string     `json:"query"`
		Model      string     `json:"model,omitempty"`
		Documents  []string   `json:"documents,omitempty"`
		Codebase   []document `json:"codebase,omitempty"`
		TokenLimit int        `json:"token_limit,omitempty"`
	}{Query: query}
	for _, f := range files {
		if p.Name == "Relace" {
			request.Codebase, request.TokenLimit = append(request.Codebase, document{f.Path, f.Content}), tokenLimit
		} else {
			request.Documents, request.Model = append(request.Documents, f.Content), "morph-rerank-v3"
		}
	}
	var reply struct {
		Results []struct {
			Filename  string
			Score     float64
			Index     *int
			Relevance float64 `json:"relevance_score"`
		}
	}
	if err := p.post(ctx, p.rankURL, request, &reply); err != nil {
		return err
	}
	for _, r := range reply.Results {
		for i := range files {
			if r.Filename == files[i].Path || r.Index != nil && *r.Index == i {
				files[i].Score = max(r.Score, r.Relevance)
			}
		}
	}
	return nil
}

func (p *Provider) post(ctx context.Context, url string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return errs.E("", errs.Invalid, "invalid base URL of "+p.Name, err)
	}
	req.Header = http.Header{"Authorization": {"Bearer " + p.key}, "Content-Type": {"application/json"}}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return errs.E("", errs.Unavailable, "cannot reach "+p.Name, err)
	}
	defer res.Body.Close()
	if body, err = io.ReadAll(io.LimitReader(res.Body, maxResponse)); err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %.300s", res.Status, body)
	}
	if err == nil {
		err = json.Unmarshal(body, out)
	}
	if err != nil {
		return errs.E("", errs.Unavailable, "the request to "+p.Name+" failed", err)
	}
	return nil
}

// StrongestModel is the model for a second attempt at an edit.
func (p *Provider) StrongestModel() string {
	if p.Name == "Morph" {
		return "morph-v3-large"
	}
	return p.model
}
