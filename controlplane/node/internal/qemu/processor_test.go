package qemu

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

// processorOn returns what a guest gets on a host with some features. Every named model has avx2 and nothing else.
func processorOn(t *testing.T, h Hardware, host string) (p Processor) {
	var ends [2]*net.UnixConn
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	for i := 0; i < len(ends) && err == nil; i++ {
		f := os.NewFile(uintptr(fds[i]), "monitor")
		var conn net.Conn
		conn, err = net.FileConn(f)
		ends[i], _ = conn.(*net.UnixConn)
		f.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer ends[1].Close()
		for commands := json.NewDecoder(ends[1]); ; {
			var c struct {
				Arguments struct{ Model struct{ Name string } }
			}
			if commands.Decode(&c) != nil {
				return
			}
			features := "avx2"
			if c.Arguments.Model.Name == "host" {
				features = host
			}
			fmt.Fprintf(ends[1], `{"return": {"model": {"props": {"vendor": "GenuineIntel", "avx2": %t, "mpx": %t}}}}`+"\n",
				strings.Contains(features, "avx2"), strings.Contains(features, "mpx"))
		}
	}()
	if err := WithMonitor(t.Context(), ends[0], func(m *Monitor) (err error) { p, err = m.Processor(h); return err }); err != nil {
		t.Fatal(err)
	}
	return p
}

// Ice Lake lacks Cascade Lake's mpx.
func TestNamedModelOutlivesAFeatureOfTheHost(t *testing.T) {
	for _, c := range []struct{ model, savedOn, loadedOn, lacks string }{
		{"", "avx2 mpx", "avx2", "mpx"},
		{"Haswell-v4", "avx2 mpx", "avx2", ""},
		{"Haswell-v4", "avx2 mpx", "mpx", "avx2"},
		{"Haswell-v4", "", "", ""},
	} {
		h := Hardware{CPU: c.model}
		if got := strings.Join(processorOn(t, h, c.loadedOn).Lacks(processorOn(t, h, c.savedOn)), " "); got != c.lacks {
			t.Errorf("%+v: it lacks %q", c, got)
		}
	}
	if args := (Hardware{CPU: "Haswell-v4"}).Args("", "", "", false); !slices.Contains(args, "Haswell-v4,-vmx,-svm") {
		t.Errorf("QEMU gets %q", args)
	}
}

func TestCheckModel(t *testing.T) {
	qemu, err := Find()
	need.Check(t, "QEMU", err)
	for model, known := range map[string]bool{"host": true, "Haswell-v4": true, "EPYC": true, "Has": false, "avx2": false, "EPYC,+svm": false} {
		if err := CheckModel(t.Context(), qemu, model); (err == nil) != known || !known && errs.HintOf(err) == "" {
			t.Errorf("%s: %v", model, err)
		}
	}
}
