package platform

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestRunReportsTheEndOfALongCommand(t *testing.T) {
	sandbox := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			http.Error(w, `{"error": "process 'x' is still running after 1m0s"}`, http.StatusUnprocessableEntity)
			return
		}
		fmt.Fprint(w, `{"status": "failed", "exitCode": 3, "logs": "wrong checksum"}`)
	}))
	defer sandbox.Close()
	err := Client{}.Run(t.Context(), sandbox.URL, "check")
	if err == nil || !strings.Contains(err.Error(), "exit code 3: wrong checksum") {
		t.Errorf("got %v, want the command's failure", err)
	}
}
