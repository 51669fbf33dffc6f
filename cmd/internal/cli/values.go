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
	Pair                  // NAME=VALUE, can be given again and again
	Mebibytes             // a size, in MiB if it has no unit
	List                  // any string, can be given again and again
)

// Value binds a flag to a typed variable, as pflag's own values do. These accept more
// spellings (yes, 7d, 10GiB), and their errors name the flag or variable.
type Value struct {
	Type    Type
	Choices []string
	Repeats bool // it can be given again and again, whatever its type
	// set parses text into the variable. where names the source of text in errors.
	Set func(where, text string) error
	// text returns the value in a form that set accepts, or "" if it was never set.
	Text func() string
}

// NewValue makes a Value of a parser, which also returns the canonical form of its input.
func NewValue[T any](t Type, p *T, parse func(where, text string) (T, string, error)) Value {
	var canonical string
	return Value{Type: t, Text: func() string { return canonical }, Set: func(where, text string) error {
		value, form, err := parse(where, text)
		if err == nil {
			*p, canonical = value, form
		}
		return err
	}}
}

// newStringValue is NewValue for a variable that is its own canonical form.
func newStringValue(t Type, p *string, parse func(where, text string) (string, error)) Value {
	return Value{Type: t, Text: func() string { return *p }, Set: func(where, text string) (err error) {
		*p, err = parse(where, text)
		return err
	}}
}

// MustBe returns the usage error for a bad value. where names the flag or variable.
func MustBe(where, text, want string) error {
	return Usage("%s is %q, but must be %s", where, text, want)
}

// ParseBool returns the value of text and its canonical form.
func ParseBool(where, text string) (bool, string, error) {
	switch strings.ToLower(text) {
	case "true", "1", "yes", "on":
		return true, "true", nil
	case "false", "0", "no", "off":
		return false, "false", nil
	}
	return false, "", MustBe(where, text, "true or false")
}

// BoolVar accepts true, yes, on and 1, and their opposites.
func BoolVar(p *bool) Value { return NewValue(Bool, p, ParseBool) }

// StringVar accepts any text.
func StringVar(p *string) Value {
	return newStringValue(Text, p, func(_, text string) (string, error) { return text, nil })
}

// IntVar accepts a whole number that is not negative.
func IntVar(p *int) Value {
	return NewValue(Number, p, func(where, text string) (int, string, error) {
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 {
			return 0, "", MustBe(where, text, "a number that is whole and not negative")
		}
		return n, text, nil
	})
}

// PercentVar accepts a number from 0 to 100.
func PercentVar(p *int) Value {
	return NewValue(Number, p, func(where, text string) (int, string, error) {
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 || n > 100 {
			return 0, "", MustBe(where, text, "a number from 0 to 100")
		}
		return n, text, nil
	})
}

// DurationVar accepts a duration with a unit.
func DurationVar(p *time.Duration) Value {
	return NewValue(Duration, p, func(where, text string) (time.Duration, string, error) {
		d, err := units.ParseDuration(text)
		if err != nil {
			return 0, "", Usage("%s: %v", where, err)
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
		return nil, "", Usage("%s: %v", where, err)
	}
	return &n, strconv.FormatUint(n, 10), nil
}

// SizeVar accepts a size, or "none" for 0. It leaves the variable nil if the flag is absent.
func SizeVar(p **uint64) Value { return NewValue(Size, p, parseSize) }

// CountVar accepts a number, or "none" for 0. It leaves the variable nil if the flag is absent.
func CountVar(p **uint64) Value {
	return NewValue(Count, p, func(where, text string) (*uint64, string, error) {
		if _, err := strconv.ParseUint(text, 10, 64); err != nil && !strings.EqualFold(text, "none") {
			return nil, "", MustBe(where, text, `a number, or "none"`)
		}
		return parseSize(where, text)
	})
}

// MebibytesVar accepts a number of MiB, or a size, which it rounds up.
func MebibytesVar(p *int) Value {
	return NewValue(Mebibytes, p, func(where, text string) (int, string, error) {
		n, err := strconv.Atoi(strings.TrimSpace(text))
		if err != nil || n < 0 {
			bytes, err := units.ParseSize(text)
			if err != nil {
				return 0, "", MustBe(where, text, "a number of MiB, or a size like 512M or 2G")
			}
			n = int(bytes>>20 + min(bytes%(1<<20), 1))
		}
		return n, strconv.Itoa(n), nil
	})
}

// AddressVar accepts HOST:PORT.
func AddressVar(p *string) Value {
	return newStringValue(Address, p, func(where, text string) (string, error) {
		if text = strings.TrimSpace(text); !validAddress(text) {
			return "", MustBe(where, text, "HOST:PORT")
		}
		return text, nil
	})
}

// AddressesVar accepts a list of servers, and drops their IDs.
func AddressesVar(p *[]string) Value {
	return NewValue(Addrs, p, func(where, text string) (addrs []string, _ string, _ error) {
		peers, err := ParseServerList(where, text)
		for _, peer := range peers {
			addrs = append(addrs, peer.Address)
		}
		return addrs, strings.Join(addrs, ","), err
	})
}

// ChoiceVar accepts one of choices, in any letter case.
func ChoiceVar(p *string, choices ...string) Value {
	v := newStringValue(Choice, p, func(where, text string) (string, error) {
		text = strings.ToLower(text)
		i := slices.IndexFunc(choices, func(choice string) bool { return strings.EqualFold(choice, text) })
		if i < 0 {
			return "", Usage("%s is %q, but must be one of: %s", where, text, strings.Join(choices, ", ")).
				WithHint(Suggest(text, choices, "", ""))
		}
		return choices[i], nil
	})
	v.Choices = choices
	return v
}

// Pairs are the values of a repeatable flag, in the order of the command line.
type Pairs []struct{ Name, Value string }

// AsMap returns the last value of each name.
func (p Pairs) AsMap() map[string]string {
	m := map[string]string{}
	for _, pair := range p {
		m[pair.Name] = pair.Value
	}
	return m
}

// ListVar appends each value of a repeatable flag.
func ListVar(p *[]string) Value {
	return NewValue(List, p, func(_, text string) ([]string, string, error) { return append(*p, text), text, nil })
}

// PairsVar appends each NAME=VALUE. form describes a pair in errors.
func PairsVar(p *Pairs, form string) Value {
	return NewValue(Pair, p, func(where, text string) (Pairs, string, error) {
		name, value, ok := strings.Cut(text, "=")
		if !ok || name == "" {
			return nil, "", MustBe(where, text, form)
		}
		return append(*p, Pairs{{name, value}}...), text, nil
	})
}

// LowerWords splits a flag's value, ignoring spaces and letter case.
func LowerWords(value string) []string {
	return strings.Fields(strings.ReplaceAll(strings.ToLower(value), ",", " "))
}

// Words reads a list that is separated by commas. It is not nil.
func Words(text string) []string {
	return append([]string{}, strings.Fields(strings.ReplaceAll(text, ",", " "))...)
}
