package clients

import (
	"io"
	"net/http"
	"strings"
	"testing"
)

// checkBranches makes branches with an API key, and tries the route of the SDKs. The fork app-agent has changed
// /repo/src/main, the reader may read all of it, and the writer may use only /repo/src.
func checkBranches(t *testing.T, l laptop, api string, reader, writer, stranger testAccount) {
	l.want(reader.exports()+"cd project; agentdrive drive branch app-agent:/repo; git show agentdrive/app-agent:src/main", "1 new commit 1 2 3 4")
	l.refused(writer.exports()+"cd project; ", 6, "/repo/src", "drive branch app-agent:/repo other")
	l.want("agentdrive drive snapshot app-agent earlier", "earlier")
	l.want(`mkdir outside; echo 'gitdir: ../../.git' >outside/.git; agentdrive cp -r outside app-agent:/repo/src/outside`, "copied")
	defer l.want("agentdrive rm -r app-agent:/repo/src/outside; agentdrive drive delete app-agent@earlier", "")
	head := strings.TrimSpace(l.run("git -C project rev-parse HEAD").Stdout)
	for _, c := range []struct {
		testAccount
		drive, body string
		status      int
		want        string
	}{
		{reader, "app-agent", `{"path":"/repo"}`, 200, "\nPACK"},
		{reader, "app@first", `{"path":"/repo","have":["` + head + `"]}`, 200, `"objects":0`},
		{reader, "app-agent", `{"path":"/repo/src/outside"}`, 200, head},
		{reader, "app-agent@earlier", `{"path":"/repo/src/outside"}`, 404, "no git repository"},
		{reader, "app", `{"path":"/repo/notes"}`, 404, "no git repository"},
		{reader, "app", `{"path":"/repo","have":["main"]}`, 400, "SHA-1"},
		{reader, "app@missing", `{"path":"/repo"}`, 404, "missing"},
		{writer, "app-agent", `{"path":"/repo"}`, 403, "/repo/src"},
		{writer, "app-agent", `{"path":"/repo/src/.."}`, 403, "/repo/src"},
		{writer, "app-agent", `{"path":"/repo/src/outside"}`, 404, "no git repository"},
		{stranger, "app-agent", `{}`, 404, "not found"},
	} {
		req, err := http.NewRequestWithContext(t.Context(), "POST", api+"/drives/"+c.drive+"/git-export", strings.NewReader(c.body))
		must(t, err)
		req.Header.Set("Authorization", "Bearer "+c.key)
		reply, err := http.DefaultClient.Do(req)
		must(t, err)
		body, err := io.ReadAll(reply.Body)
		reply.Body.Close()
		if err != nil || reply.StatusCode != c.status || !strings.Contains(string(body), c.want) {
			t.Errorf("%s %s: %d %.300q, %v; want %d %q", c.drive, c.body, reply.StatusCode, body, err, c.status, c.want)
		}
	}
}
