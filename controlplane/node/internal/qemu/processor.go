package qemu

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"regexp"
	"slices"

	"agentdrive/internal/errs"
)

// Processor is what a guest's programs may have come to rely on. Under KVM it depends on the
// host, and QEMU loads saved state without comparing it.
type Processor struct {
	Vendor   string
	Features map[string]bool // with false for those that it lacks
}

const hostModel = "host"

// CheckModel fails unless QEMU has a processor model for Hardware.CPU.
func CheckModel(ctx context.Context, qemu, model string) error {
	if model == "" || model == hostModel { // only a QEMU with KVM lists it
		return nil
	}
	list, err := exec.CommandContext(ctx, qemu, "-cpu", "help").Output()
	if err != nil || !regexp.MustCompile(`(?m)^(x86)? +`+regexp.QuoteMeta(model)+`( {2}| *$)`).Match(list) {
		return errs.E("", errs.Usage, fmt.Sprintf("QEMU has no processor model %.40q", model), err).
			WithHint("choose host, or a name from `" + program + " -cpu help` such as Haswell-v4")
	}
	return nil
}

// processor returns QEMU's model, and the features that guests do not get.
func (h Hardware) processor() (model string, without []string) {
	if h.Emulated { // QEMU 7.2 emulates cmpxchg16b wrongly
		return "Westmere", []string{"cx16"}
	}
	return cmp.Or(h.CPU, hostModel), []string{"vmx", "svm"}
}

// Processor describes that of a machine with this hardware, on this host.
func (m *Monitor) Processor(h Hardware) (Processor, error) {
	model, without := h.processor()
	p, err := m.expand(model, without)
	if err != nil || h.Emulated || model == hostModel {
		return p, err
	}
	host, err := m.expand(hostModel, without)
	for name := range host.Features { // QEMU leaves out those of a named model that the host lacks
		host.Features[name] = host.Features[name] && p.Features[name]
	}
	return host, err
}

func (m *Monitor) expand(model string, without []string) (Processor, error) {
	props := map[string]bool{}
	for _, feature := range without {
		props[feature] = false
	}
	text, _ := json.Marshal(props) // cannot fail
	r, err := m.call("query-cpu-model-expansion", fmt.Sprintf(`{"type":"static","model":{"name":%q,"props":%s}}`, model, text), nil)
	if err != nil {
		return Processor{}, err
	}
	p := Processor{Features: map[string]bool{}}
	for name, value := range r.Model.Props {
		if text := string(value); text == "true" || text == "false" {
			p.Features[name] = text == "true"
		}
	}
	return p, json.Unmarshal(r.Model.Props["vendor"], &p.Vendor)
}

// Lacks lists what old has and p does not. It leaves out features that p's QEMU no longer knows.
func (p Processor) Lacks(old Processor) (missing []string) {
	if old.Vendor != "" && old.Vendor != p.Vendor {
		return []string{"the vendor " + old.Vendor}
	}
	for name, has := range p.Features {
		if old.Features[name] && !has {
			missing = append(missing, name)
		}
	}
	slices.Sort(missing)
	return missing
}
