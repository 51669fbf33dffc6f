package qemu

import (
	"encoding/json"
	"fmt"
	"slices"
)

// Processor is what a guest's programs may have come to rely on. Under KVM it follows the
// host, and QEMU loads saved state without comparing it.
type Processor struct {
	Vendor   string
	Features map[string]bool // with false for those that it lacks
}

// processor returns QEMU's model, and the features that guests do not get.
func (h Hardware) processor() (model string, without []string) {
	if h.Emulated { // QEMU 7.2 emulates cmpxchg16b wrongly
		return "Westmere", []string{"cx16"}
	}
	return "host", []string{"vmx", "svm"}
}

// Processor describes that of a machine with this hardware, on this host.
func (m *Monitor) Processor(h Hardware) (Processor, error) {
	model, without := h.processor()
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
