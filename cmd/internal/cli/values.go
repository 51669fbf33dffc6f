package cli

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/internal/units"
)

// Type is the syntax of a flag's value.
type Type uint8

// The types of flags.
const (
	Bool      Type = iota // present, or =true, =false
	Text                  // any string
	Number                // integer >= 0
	Duration              // 60s, 2m, 7d
	Address               // host:port
	Addrs                 // host:port,host:port
	Choice                // one of Value.Choices
	Size                  // bytes with a unit, or "none"
	Count                 // integer >= 0, or "none"
	Pairs                 // NAME=VALUE, can be given again and again
	Mebibytes             // a size, in MiB if it has no unit
	List                  // any string, can be given again and again
)

// Value binds a flag to a typed variable, as pflag's own values do. These accept more
// spellings (yes, 7d, 10GiB), and their errors name the flag or variable.
type Value struct {
	Type    Type
	Choices []string
	repeats bool // it can be given again and again, whatever its type
	// set parses text into the variable. where names the source of text in errors.
	set func(where, text string) error
	// text returns the value in a form that set accepts, or "" if it was never set.
	text func() string
}

// newValue makes a Value of a parser, which also returns the canonical form of its input.
func newValue[T any](t Type, p *T, parse func(where, text string) (T, string, error)) Value {
	var canonical string
	return Value{Type: t, text: func() string { return canonical }, set: func(where, text string) error {
		value, form, err := parse(where, text)
		if err == nil {
			*p, canonical = value, form
		}
		return err
	}}
}

// newStringValue is newValue for a variable that is its own canonical form.
func newStringValue(t Type, p *string, parse func(where, text string) (string, error)) Value {
	return Value{Type: t, text: func() string { return *p }, set: func(where, text string) (err error) {
		*p, err = parse(where, text)
		return err
	}}
}

func mustBe(where, text, want string) error {
	return usage("%s is %q, but must be %s", where, text, want)
}

func parseBool(where, text string) (bool, string, error) {
	switch strings.ToLower(text) {
	case "true", "1", "yes", "on":
		return true, "true", nil
	case "false", "0", "no", "off":
		return false, "false", nil
	}
	return false, "", mustBe(where, text, "true or false")
}

func boolVar(p *bool) Value { return newValue(Bool, p, parseBool) }

func stringVar(p *string) Value {
	return newStringValue(Text, p, func(_, text string) (string, error) { return text, nil })
}

func intVar(p *int) Value {
	return newValue(Number, p, func(where, text string) (int, string, error) {
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 {
			return 0, "", mustBe(where, text, "a number that is whole and not negative")
		}
		return n, text, nil
	})
}

func percentVar(p *int) Value {
	return newValue(Number, p, func(where, text string) (int, string, error) {
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 || n > 100 {
			return 0, "", mustBe(where, text, "a number from 0 to 100")
		}
		return n, text, nil
	})
}

func durationVar(p *time.Duration) Value {
	return newValue(Duration, p, func(where, text string) (time.Duration, string, error) {
		d, err := units.ParseDuration(text)
		if err != nil {
			return 0, "", usage("%s: %v", where, err)
		}
		return d, text, nil
	})
}

func parseSize(where, text string) (*uint64, string, error) {
	if strings.EqualFold(text, "none") {
		return new(uint64), "0", nil
	}
	n, err := units.ParseSize(text)
	if err != nil {
		return nil, "", usage("%s: %v", where, err)
	}
	return &n, strconv.FormatUint(n, 10), nil
}

// sizeVar and countVar leave the variable nil if the flag is absent; "none" is 0.
func sizeVar(p **uint64) Value { return newValue(Size, p, parseSize) }

func countVar(p **uint64) Value {
	return newValue(Count, p, func(where, text string) (*uint64, string, error) {
		if _, err := strconv.ParseUint(text, 10, 64); err != nil && !strings.EqualFold(text, "none") {
			return nil, "", mustBe(where, text, `a number, or "none"`)
		}
		return parseSize(where, text)
	})
}

func mebibytesVar(p *int) Value {
	return newValue(Mebibytes, p, func(where, text string) (int, string, error) {
		n, err := strconv.Atoi(strings.TrimSpace(text))
		if err != nil || n < 0 {
			bytes, err := units.ParseSize(text)
			if err != nil {
				return 0, "", mustBe(where, text, "a number of MiB, or a size like 512M or 2G")
			}
			n = int(bytes>>20 + min(bytes%(1<<20), 1))
		}
		return n, strconv.Itoa(n), nil
	})
}

func addressVar(p *string) Value {
	return newStringValue(Address, p, func(where, text string) (string, error) {
		if text = strings.TrimSpace(text); !validAddress(text) {
			return "", mustBe(where, text, "HOST:PORT")
		}
		return text, nil
	})
}

func addressesVar(p *[]string) Value {
	return newValue(Addrs, p, func(where, text string) (addrs []string, _ string, _ error) {
		peers, err := parseServerList(where, text)
		for _, peer := range peers {
			addrs = append(addrs, peer.Address)
		}
		return addrs, strings.Join(addrs, ","), err
	})
}

func choiceVar(p *string, choices ...string) Value {
	v := newStringValue(Choice, p, func(where, text string) (string, error) {
		text = strings.ToLower(text)
		i := slices.IndexFunc(choices, func(choice string) bool { return strings.EqualFold(choice, text) })
		if i < 0 {
			return "", usage("%s is %q, but must be one of: %s", where, text, strings.Join(choices, ", ")).
				WithHint(suggest(text, choices, "", ""))
		}
		return choices[i], nil
	})
	v.Choices = choices
	return v
}

// pairs are the values of a repeatable flag, in the order of the command line.
type pairs []struct{ name, value string }

func (p pairs) asMap() map[string]string {
	m := map[string]string{}
	for _, pair := range p {
		m[pair.name] = pair.value
	}
	return m
}

func listVar(p *[]string) Value {
	return newValue(List, p, func(_, text string) ([]string, string, error) { return append(*p, text), text, nil })
}

// pairsVar appends each NAME=VALUE. form describes a pair in errors.
func pairsVar(p *pairs, form string) Value {
	return newValue(Pairs, p, func(where, text string) (pairs, string, error) {
		name, value, ok := strings.Cut(text, "=")
		if !ok || name == "" {
			return nil, "", mustBe(where, text, form)
		}
		return append(*p, pairs{{name, value}}...), text, nil
	})
}
