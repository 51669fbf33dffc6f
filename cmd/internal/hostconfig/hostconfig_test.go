package hostconfig

import (
	"maps"
	"os"
	"testing"
)

func TestUpdateKeepsOtherLines(t *testing.T) {
	d := Dir(t.TempDir())
	const before = "\ufeff# mine\r\n#AGENTDRIVE_ID=1\n AGENTDRIVE_ID = '7'\r\nAGENTDRIVE_JOIN=true\nAGENTDRIVE_ZONE=\"a\"\nAWS_REGION=x"
	const after = "# mine\r\n#AGENTDRIVE_ID=1\nAGENTDRIVE_ID=2\nAGENTDRIVE_ZONE=\"a\"\nAWS_REGION=x\nAGENTDRIVE_DATA=\"/a b\"\n"
	if err := os.WriteFile(d.File("x"), []byte(before), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := d.Read("x"); err != nil || !maps.Equal(got, Settings{"ID": "7", "JOIN": "true", "ZONE": "a"}) {
		t.Errorf("%v, %v", got, err)
	}
	for range 2 {
		if err := d.Update("x", Settings{"ID": "2", "JOIN": "", "COPIES": "", "DATA": "/a b"}); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(d.File("x")); string(got) != after {
			t.Errorf("%q, %v", got, err)
		}
	}
	if info, err := os.Stat(d.File("x")); err != nil || info.Mode() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
}
