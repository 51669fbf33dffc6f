package csi

import "testing"

func TestAuthorOfMount(t *testing.T) {
	for dir, want := range map[string]string{"/var/lib/kubelet/pods/1-2/volumes/kubernetes.io~csi/pods/mount": "pod/1-2", "/mnt/a": "host/n"} {
		if got := authorOf(dir, "n"); got != want {
			t.Errorf("%s: got %q, want %q", dir, got, want)
		}
	}
}
