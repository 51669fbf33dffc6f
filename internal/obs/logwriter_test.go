package obs

import (
	"bufio"
	"os"
	"strconv"
	"strings"
	"testing"
)

func TestLoggingDoesNotWaitForAHungFile(t *testing.T) {
	unread, file, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer unread.Close()
	defer file.Close()
	log, err := NewLogger(file, FormatText, "info")
	if err != nil {
		t.Fatal(err)
	}
	const records = 3000
	for n := range records {
		log.Info(strings.Repeat("x", 1000), "n", n)
	}
	lines := bufio.NewScanner(unread)
	written := 0
	for lines.Scan() && strings.HasSuffix(lines.Text(), " n="+strconv.Itoa(written)) {
		written++
	}
	if want := "records=" + strconv.Itoa(records-written); !strings.HasSuffix(lines.Text(), want) {
		t.Errorf("after %d records in order: %.200q, want %s", written, lines.Text(), want)
	}
}
