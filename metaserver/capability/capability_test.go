package capability

import (
	"encoding/base64"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/internal/wire/wiretest"
	"agentdrive/metaserver/meta"
)

func good() Claims {
	return Claims{Drive: 7, Group: 1, Path: "/projects/alpha", Mode: meta.ReadWrite, Expires: 2000, Labels: map[string]string{"sandbox": "a", "team": "x"}}
}

func TestSignAndVerify(t *testing.T) {
	key := trust.New()
	token, err := Sign(key, good())
	if err != nil {
		t.Fatal(err)
	}
	k, err := Verify(key.Public(), " "+token+"\n", time.Unix(1999, 0))
	if err != nil || k.Drive != 7 || k.Group != 1 || k.Path != "/projects/alpha" ||
		k.Mode != meta.ReadWrite || len(k.Labels) != 2 || k.Labels["team"] != "x" || k.Issued == 0 {
		t.Fatalf("%+v, %v", k, err)
	}
	other, err := Sign(key, good())
	if err != nil || other == token {
		t.Errorf("two tokens with one id: %v", err)
	}
	if _, err := Verify(key.Public(), token, time.Unix(2000, 0)); !errs.Is(err, errs.Refused) {
		t.Errorf("expired: %v", err)
	}
	if _, err := Verify(trust.New().Public(), token, time.Unix(1, 0)); !errs.Is(err, errs.Refused) {
		t.Errorf("of another cluster: %v", err)
	}
}

// Whatever is changed in a token makes it worthless.
func TestForged(t *testing.T) {
	key := trust.New()
	token, err := Sign(key, good())
	if err != nil {
		t.Fatal(err)
	}
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(token, prefix))
	if err != nil {
		t.Fatal(err)
	}
	for i := range b {
		b[i] ^= 1
		if _, err := Verify(key.Public(), prefix+base64.RawURLEncoding.EncodeToString(b), time.Unix(1, 0)); !errs.Is(err, errs.Refused) {
			t.Errorf("byte %d changed: %v", i, err)
		}
		b[i] ^= 1
	}
	for _, bad := range []string{"", "adt1_", token[:len(token)-1], token + "A", "adt2_" + token[5:]} {
		if _, err := Verify(key.Public(), bad, time.Unix(1, 0)); !errs.Is(err, errs.Refused) || errs.HintOf(err) == "" {
			t.Errorf("%.20q: %v", bad, err)
		}
	}
}

// Tokens that were given out before there was a mode for appending mean what they
// meant.
func TestOldTokens(t *testing.T) {
	for mode, token := range map[meta.MountMode]string{
		meta.ReadOnly:  "adt1_AWHbUnQovP0G4PZYhOfQabjgaas47Xym1_XH9un4YPEd8TyfFUEzXxraclziljQCfAcBAS8BAgAANFnYjVEhXE3EKh-lLajFKhopJKr4ykr9luwcrKM8Kz2tHRzylAxnGUaIlT9npWmpBDsj9grp7KeUp3Jzkoy7DQ",
		meta.ReadWrite: "adt1_AWHbUnQovP0G4PZYhOfQabjgaas47Xym1_XH9un4YPEd03wbIbxnQ188kKx8DsocHQcBAS8CAgAAmy-nUfafieQf9qZ4f_iQxfgDoFjvNflEg8wp6Y0wdOUTu5UVJA3jQsIlRsK8WI6PQUw4qBJlxEhzq-rCGqreAA",
	} {
		if k, _, err := Parse(token); err != nil || k.Mode != mode {
			t.Errorf("%+v, %v; want mode %v", k, err, mode)
		}
	}
}

func TestClaims(t *testing.T) {
	many := map[string]string{}
	for i := range MaxLabels + 1 {
		many[strings.Repeat("x", i+1)] = ""
	}
	for name, spoil := range map[string]func(*Claims){
		"no drive":      func(k *Claims) { k.Drive = 0 },
		"unknown mode":  func(k *Claims) { k.Mode = meta.ReadOnly + 1 },
		"relative path": func(k *Claims) { k.Path = "a" },
		"dots":          func(k *Claims) { k.Path = "/a/../b" },
		"many labels":   func(k *Claims) { k.Labels = many },
		"long label":    func(k *Claims) { k.Labels = map[string]string{"a": strings.Repeat("x", MaxLabel+1)} },
		"unnamed label": func(k *Claims) { k.Labels = map[string]string{"": "x"} },
	} {
		k := good()
		spoil(&k)
		if _, err := Sign(trust.New(), k); !errs.Is(err, errs.Invalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	k := good()
	for dir, want := range map[string]bool{"/projects/alpha": true, "/projects/alpha/x": true, "/projects/alphabet": false, "/projects": false, "/": false} {
		if k.Covers(dir) != want {
			t.Errorf("covers %s: %v", dir, !want)
		}
	}
	k.Path = "/"
	if !k.Covers("/x") || !k.Covers("/") {
		t.Error("the whole drive does not cover its parts")
	}
}

func FuzzDecoders(f *testing.F) {
	k := good()
	wiretest.Fuzz(f, version, &record{claims: k})
}

func FuzzParse(f *testing.F) {
	token, err := Sign(trust.New(), good())
	if err != nil {
		f.Fatal(err)
	}
	f.Add(token)
	f.Add(prefix)
	f.Fuzz(func(t *testing.T, s string) {
		k, by, err := Parse(s)
		if err == nil && (k.Drive == 0 || len(by) == 0) {
			t.Errorf("%q: %+v", s, k)
		}
	})
}
